/* Sixteen lanes with AVX-512, chosen at run time. Each wide_ operation does what its vec_ does. */
#include "nn_avx2.h"
#if defined(VEC_LANES)
#define NN_LINED _Alignas(64)
#else
#define NN_LINED
#endif
#if defined(VEC_LANES) && !defined(NN_NO_DOT_PRODUCTS)
#define WIDE_LANES 16
#define WIDE_TARGET __attribute__((target("fma,avx512f,avx512bw,avx512vl")))
#define WIDE_USABLE (VEC_USABLE && NN_CPU_HAS(avx512bw) && NN_CPU_HAS(avx512vl))
#define WIDE_KERNEL(name) (WIDE_USABLE ? wide_##name : VEC_KERNEL(name))
#define WIDE_INLINE NN_ALWAYS_INLINE WIDE_TARGET
#define WIDE_OP(name, a, b) \
  __extension__({ wide_i32 r_; __asm(name " %2, %1, %0" : "=v"(r_) : "v"(a), "v"(b)); r_; })
#define WIDE_LOAD(name, at, bytes) \
  __extension__({ wide_i32 r_; __asm(name " %1, %0" : "=v"(r_) : "m"(*(const char(*)[bytes])(at))); r_; })
typedef int32_t wide_i32 __attribute__((vector_size(64)));
typedef float wide_f32 __attribute__((vector_size(64)));

WIDE_INLINE wide_i32 wide_all_i32(int32_t x) { return x - (wide_i32){0}; }
WIDE_INLINE wide_f32 wide_all_f32(float x) { return x - (wide_f32){0}; }
WIDE_INLINE wide_f32 wide_to_f32(wide_i32 x) { return __builtin_convertvector(x, wide_f32); }
WIDE_INLINE wide_f32 wide_load_f32(const float *at) { wide_f32 x; memcpy(&x, at, sizeof x); return x; }
WIDE_INLINE void wide_store_f32(float *at, wide_f32 x) { memcpy(at, &x, sizeof x); }
WIDE_INLINE wide_f32 wide_load_first(const float *at, ptrdiff_t count) {
  return __builtin_ia32_loadups512_mask(at, (wide_f32){0}, (uint16_t)((1u << count) - 1u));
}
WIDE_INLINE void wide_store_first(float *at, wide_f32 x, ptrdiff_t count) {
  __builtin_ia32_storeups512_mask(at, x, (uint16_t)((1u << count) - 1u));
}
/* Eight floats from each of two places, since weights are packed for AVX2. */
WIDE_INLINE wide_f32 wide_load_halves(const float *lower, const float *upper) {
  wide_f32 x;
  __asm("vmovups %1, %t0\n\t"
        "vinsertf64x4 $1, %2, %0, %0" : "=v"(x) : "m"(*(const float(*)[8])lower), "m"(*(const float(*)[8])upper));
  return x;
}
WIDE_INLINE wide_f32 wide_mac_f32(wide_f32 sum, wide_f32 a, wide_f32 b) { return sum + a * b; }
WIDE_INLINE wide_f32 wide_at_least(wide_f32 x, wide_f32 low) { return (wide_f32)WIDE_OP("vmaxps", low, x); }
WIDE_INLINE wide_f32 wide_at_most(wide_f32 x, wide_f32 high) { return (wide_f32)WIDE_OP("vminps", high, x); }
WIDE_INLINE wide_f32 wide_in_register(wide_f32 x) {
  __asm("" : "+v"(x));
  return x;
}
#else
#define WIDE_KERNEL VEC_KERNEL
#endif
