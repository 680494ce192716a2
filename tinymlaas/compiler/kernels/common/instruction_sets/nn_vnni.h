/* Dot products of four bytes on x86-64, chosen at run time: wide_ is AVX-512 VNNI, dot_ is AVX-VNNI,
   and vec_ does the same with AVX2 from inputs of int16. See vector_quads.c.j2. */
#include "nn_avx512.h"
#if defined(WIDE_LANES)
#define VNNI_USABLE (WIDE_USABLE && NN_CPU_HAS(avx512vnni)) /* for every wide_ kernel that multiplies integers */
#define VNNI_KERNEL(name) (VNNI_USABLE ? wide_##name : VEC_KERNEL(name))
#else
#define VNNI_KERNEL VEC_KERNEL
#endif
#if defined(VEC_LANES)
typedef struct { vec_i32 low, high; } vec_sums, vec_quads; /* two lanes for each channel */
typedef vec_i32 vec_taps;
VEC_INLINE vec_quads vec_load_quads(const int8_t *w) { return (vec_quads){vec_load_pairs(w), vec_load_pairs(w + 16)}; }
VEC_INLINE vec_taps vec_load_taps(const int16_t *x) { return VEC_LOAD("vpbroadcastq", x, 8); }
VEC_INLINE vec_sums vec_add_quads(vec_sums sum, vec_quads w, vec_taps x) {
  return (vec_sums){vec_mac_i16(sum.low, w.low, x), vec_mac_i16(sum.high, w.high, x)};
}
VEC_INLINE vec_i32 vec_total(vec_sums sum) {
  vec_i32 total = VEC_OP("vshufps $0x88,", sum.low, sum.high) + VEC_OP("vshufps $0xDD,", sum.low, sum.high);
  __asm("vpermq $0xD8, %0, %0" : "+x"(total));
  return total;
}
/* The high words of 4 * sum * multiplier have a bit more than TFLite's first rounding needs, so one
   addition does both roundings: of a half and the sign. */
VEC_INLINE vec_i32 vec_scale(vec_i32 sum, vec_i32 multiplier, vec_i32 shift) {
  const vec_i32 four = sum * 4;
  const vec_u64 even = (vec_u64)VEC_OP("vpmuldq", four, multiplier);
  const vec_u64 odd = VEC_OP("vpmuldq", (vec_u64)four >> 32, (vec_u64)multiplier >> 32);
  const vec_i32 high = (vec_i32)VEC_OP("vpblendd $0xAA,", even >> 32, odd);
  const vec_i32 one = (vec_i32){0} + 1;
  return (high + ((one << shift) + VEC_OP("vpsignd", one, sum))) >> (shift + 1);
}

/* byte_ is AVX2 on unsigned bytes. Its sums of 16 bits are only for the pairs of quads in which the
   compiler has shown that they cannot overflow. Any other quad is widened in registers. */
#define BYTE_TARGET VEC_TARGET
#define BYTE_USABLE VEC_USABLE
typedef uint16_t byte_index __attribute__((may_alias));
typedef int16_t byte_words __attribute__((vector_size(32)));
typedef uint16_t byte_unsigned __attribute__((vector_size(32)));
typedef vec_i32 byte_sums;
typedef struct { vec_i32 first, second; } byte_quads, byte_taps; /* two quads, or one's even and odd bytes */
VEC_INLINE byte_quads byte_load_two_quads(const int8_t *first, const int8_t *second) {
  return (byte_quads){VEC_LOAD("vmovdqu", first, 32), VEC_LOAD("vmovdqu", second, 32)};
}
VEC_INLINE byte_taps byte_load_two_taps(const int8_t *first, const int8_t *second) {
  return (byte_taps){VEC_LOAD("vpbroadcastd", first, 4), VEC_LOAD("vpbroadcastd", second, 4)};
}
VEC_INLINE byte_sums byte_add_two_quads(byte_sums sum, byte_quads w, byte_taps x) {
  static const byte_words ones = {1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1};
  vec_i32 words = VEC_OP("vpmaddubsw", x.first, w.first);
  __asm("vpaddw %2, %1, %1\n\t"
        "vpmaddwd %3, %1, %1\n\t" /* no register is free for the ones */
        "vpaddd %1, %0, %0" : "+x"(sum), "+&x"(words) : "x"(VEC_OP("vpmaddubsw", x.second, w.second)), "m"(ones));
  return sum;
}
VEC_INLINE byte_quads byte_load_quads(const int8_t *w) {
  const byte_unsigned bytes = (byte_unsigned)VEC_LOAD("vmovdqu", w, 32);
  return (byte_quads){(vec_i32)((byte_words)(bytes << 8) >> 8), (vec_i32)((byte_words)bytes >> 8)};
}
VEC_INLINE byte_taps byte_load_taps(const int8_t *x) {
  const byte_unsigned bytes = (byte_unsigned)VEC_LOAD("vpbroadcastd", x, 4);
  return (byte_taps){(vec_i32)(bytes & 255), (vec_i32)(bytes >> 8)};
}
VEC_INLINE byte_sums byte_add_quads(byte_sums sum, byte_quads w, byte_taps x) {
  return vec_mac_i16(vec_mac_i16(sum, w.first, x.first), w.second, x.second);
}
VEC_INLINE vec_i32 byte_total(byte_sums sum) { return sum; }

#if !defined(NN_NO_DOT_PRODUCTS) && (__GNUC__ >= 11 || __clang_major__ >= 19)
#define DOT_TARGET VEC_TARGET
#define DOT_USABLE (VEC_USABLE && NN_CPU_HAS(avxvnni))
typedef vec_i32 dot_sums, dot_quads, dot_taps;
VEC_INLINE dot_quads dot_load_quads(const int8_t *w) { return VEC_LOAD("vmovdqu", w, 32); }
VEC_INLINE dot_taps dot_load_taps(const int8_t *x) { return VEC_LOAD("vpbroadcastd", x, 4); }
VEC_INLINE dot_sums dot_add_quads(dot_sums sum, dot_quads w, dot_taps x) {
  __asm("%{vex%} vpdpbusd %2, %1, %0" : "+x"(sum) : "x"(x), "x"(w));
  return sum;
}
VEC_INLINE vec_i32 dot_total(dot_sums sum) { return sum; }
#endif

#if defined(WIDE_LANES)
typedef uint64_t wide_u64 __attribute__((vector_size(64)));
typedef wide_i32 wide_i16, wide_sums, wide_quads, wide_taps;
WIDE_INLINE wide_i32 wide_load_i32(const int32_t *at) { return WIDE_LOAD("vmovdqu32", at, 64); }
WIDE_INLINE wide_quads wide_load_quads(const int8_t *w) { return WIDE_LOAD("vmovdqu32", w, 64); }
WIDE_INLINE wide_taps wide_load_taps(const int8_t *x) { return WIDE_LOAD("vpbroadcastd", x, 4); }
WIDE_INLINE wide_sums wide_add_quads(wide_sums sum, wide_quads w, wide_taps x) {
  __asm("vpdpbusd %2, %1, %0" : "+v"(sum) : "v"(x), "v"(w));
  return sum;
}
WIDE_INLINE wide_i32 wide_total(wide_sums sum) { return sum; }
WIDE_INLINE wide_i16 wide_load_i16(const int16_t *at) { return WIDE_LOAD("vpmovzxwd", at, 32); }
WIDE_INLINE wide_i32 wide_mac_i16(wide_i32 sum, wide_i16 a, wide_i16 b) {
  __asm("vpdpwssd %2, %1, %0" : "+v"(sum) : "v"(a), "v"(b));
  return sum;
}
WIDE_INLINE wide_i32 wide_scale(wide_i32 sum, wide_i32 multiplier, wide_i32 shift) {
  const wide_i32 four = sum * 4;
  const wide_i32 odd = WIDE_OP("vpmuldq", (wide_u64)four >> 32, (wide_u64)multiplier >> 32);
  const wide_i32 upper = {1, 17, 3, 19, 5, 21, 7, 23, 9, 25, 11, 27, 13, 29, 15, 31};
  wide_i32 high = WIDE_OP("vpmuldq", four, multiplier);
  __asm("vpermt2d %2, %1, %0" : "+v"(high) : "v"(upper), "v"(odd));
  return (high + ((wide_all_i32(1) << shift) + 1) + (sum >> 31) * 2) >> (shift + 1);
}
WIDE_INLINE wide_i32 wide_clamp(wide_i32 x, wide_i32 low, wide_i32 high) {
  x = WIDE_OP("vpmaxsd", x, low);
  return WIDE_OP("vpminsd", x, high);
}
WIDE_INLINE void wide_store_i8(int8_t *at, wide_i32 x) {
  vec_half bytes;
  __asm("vpmovdb %1, %0" : "=v"(bytes) : "v"(x));
  memcpy(at, &bytes, 16);
}
#endif
#endif
