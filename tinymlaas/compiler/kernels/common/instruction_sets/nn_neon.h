/* Four lanes with NEON, on Armv7-A and AArch64. */
#include "nn_scalar.h"
#if defined(__ARM_NEON) && (__GNUC__ >= 9 || defined(__clang__)) && !defined(NN_NO_VECTORS)
#  include <arm_neon.h>
#define VEC_LANES 4
#define VEC_TARGET
#define VEC_USABLE 1
#define VEC_INLINE NN_ALWAYS_INLINE
typedef int32x4_t vec_i32;
typedef float32x4_t vec_f32;
typedef int16x4_t vec_i16;
typedef struct { int16x4_t first, second; } vec_pairs;

VEC_INLINE int32x2_t vec_word(const void *at) {
  int32_t word;
  memcpy(&word, at, 4);
  return vdup_n_s32(word);
}
VEC_INLINE vec_i32 vec_load_i8(const int8_t *at) { return vmovl_s16(vget_low_s16(vmovl_s8(vreinterpret_s8_s32(vec_word(at))))); }
VEC_INLINE vec_i16 vec_load_i16(const int16_t *at) { return vld1_s16(at); }
VEC_INLINE vec_pairs vec_load_pairs(const int8_t *at) {
  const int16x4_t both = vreinterpret_s16_s8(vld1_s8(at));
  return (vec_pairs){vshr_n_s16(vshl_n_s16(both, 8), 8), vshr_n_s16(both, 8)};
}
VEC_INLINE vec_i32 vec_mac_i16(vec_i32 sum, vec_i16 a, vec_i16 b) { return vmlal_s16(sum, a, b); }
VEC_INLINE vec_i32 vec_dot(vec_i32 sum, vec_pairs w, const int16_t *x) {
  const int16x4_t both = vreinterpret_s16_s32(vec_word(x));
  return vmlal_lane_s16(vmlal_lane_s16(sum, w.first, both, 0), w.second, both, 1);
}
VEC_INLINE vec_f32 vec_mac_f32(vec_f32 sum, vec_f32 a, vec_f32 b) {
#if defined(__aarch64__)
  return sum + a * b;
#else
  return vmlaq_f32(sum, a, b); /* for operators gcc avoids NEON, which has no subnormals */
#endif
}
VEC_INLINE vec_f32 vec_at_least(vec_f32 x, vec_f32 low) { return vmaxq_f32(x, low); }
VEC_INLINE vec_f32 vec_at_most(vec_f32 x, vec_f32 high) { return vminq_f32(x, high); }
VEC_INLINE vec_i32 vec_clamp(vec_i32 x, vec_i32 low, vec_i32 high) { return vminq_s32(vmaxq_s32(x, low), high); }
VEC_INLINE vec_i32 vec_high(vec_i32 a, vec_i32 b) { return vqrdmulhq_s32(a, b); }
VEC_INLINE void vec_store_i16(int16_t *at, vec_i32 x) { vst1_s16(at, vmovn_s32(x)); }
VEC_INLINE void vec_store_i8(int8_t *at, vec_i32 x) {
  const int8x8_t bytes = vmovn_s16(vcombine_s16(vmovn_s32(x), vdup_n_s16(0)));
  memcpy(at, &bytes, 4);
}
#endif
