/* Dot products of four bytes on AArch64, chosen at run time: dot_ is SDOT, and vec_ does the same
   with plain NEON from inputs of int16. See vector_quads.c.j2. */
#include "nn_neon.h"
#define NN_LINED _Alignas(16)
#if defined(VEC_LANES)
typedef int32x4_t vec_sums;
typedef struct { int16x8_t even, odd; } vec_quads;
typedef int16x4_t vec_taps;
VEC_INLINE vec_quads vec_load_quads(const int8_t *w) {
  const int16x8_t pairs = vreinterpretq_s16_s8(vld1q_s8(w));
  const int16x8_t sorted = vuzp1q_s16(pairs, vextq_s16(pairs, pairs, 1));
  return (vec_quads){vshrq_n_s16(vshlq_n_s16(sorted, 8), 8), vshrq_n_s16(sorted, 8)};
}
VEC_INLINE vec_taps vec_load_taps(const int16_t *x) { return vld1_s16(x); }
VEC_INLINE vec_sums vec_add_quads(vec_sums sum, vec_quads w, vec_taps x) {
  sum = vmlal_lane_s16(vmlal_lane_s16(sum, vget_low_s16(w.even), x, 0), vget_low_s16(w.odd), x, 1);
  return vmlal_high_lane_s16(vmlal_high_lane_s16(sum, w.even, x, 2), w.odd, x, 3);
}
VEC_INLINE vec_i32 vec_total(vec_sums sum) { return sum; }
VEC_INLINE vec_i32 vec_scale(vec_i32 sum, vec_i32 multiplier, vec_i32 shift) {
  const vec_i32 high = vqrdmulhq_s32(sum, multiplier);
  return vrshlq_s32(vsraq_n_s32(high, high, 31), -shift);
}

#define DOT_TARGET
#if defined(NN_NO_DOT_PRODUCTS)
#elif defined(__ARM_FEATURE_DOTPROD)
#define DOT_USABLE 1
#define DOT_INSTRUCTION "sdot %0.4s, %1.16b, %2.4b[0]"
#elif defined(__linux__) && __STDC_HOSTED__
/* The same as a number. By name it needs another architecture than that of -mcpu, and into such a
   function gcc inlines no other. */
#define DOT_INSTRUCTION \
  ".ifndef .Lnn_v0\n" \
  ".irp n,0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19,20,21,22,23,24,25,26,27,28,29,30,31\n" \
  ".set .Lnn_v\\n, \\n\n.endr\n.endif\n" \
  ".inst 0x4F80E000 + .Lnn_%0 + .Lnn_%1 * 32 + .Lnn_%2 * 65536"
unsigned long getauxval(unsigned long); /* of the C library; NN_NO_DOT_PRODUCTS does without */
#define DOT_USABLE (getauxval(16) >> 20 & 1) /* AT_HWCAP, HWCAP_ASIMDDP */
#endif
#if defined(DOT_USABLE)
typedef int32x4_t dot_sums, dot_taps;
typedef int8x16_t dot_quads;
VEC_INLINE dot_quads dot_load_quads(const int8_t *w) { return vld1q_s8(w); }
VEC_INLINE dot_taps dot_load_taps(const int8_t *x) {
  dot_taps word;
  __asm("ldr %s0, %1" : "=w"(word) : "m"(*(const struct { char bytes[4]; } *)x));
  return word;
}
VEC_INLINE dot_sums dot_add_quads(dot_sums sum, dot_quads w, dot_taps x) {
  __asm(DOT_INSTRUCTION : "+w"(sum) : "w"(w), "w"(x));
  return sum;
}
VEC_INLINE vec_i32 dot_total(dot_sums sum) { return sum; }
#endif
#endif
