/* Four lanes with WebAssembly's SIMD. */
#include "nn_scalar.h"
#if defined(__wasm_simd128__) && !defined(NN_NO_VECTORS)
#  include <wasm_simd128.h>
#define VEC_LANES 4
#define VEC_TARGET
#define VEC_USABLE 1
#define VEC_INLINE NN_ALWAYS_INLINE
typedef v128_t vec_i32, vec_pairs, vec_i16;
typedef float vec_f32 __attribute__((vector_size(16)));

VEC_INLINE vec_i32 vec_load_i8(const int8_t *at) { return wasm_i32x4_extend_low_i16x8(wasm_i16x8_extend_low_i8x16(wasm_v128_load32_splat(at))); }
VEC_INLINE vec_i16 vec_load_i16(const int16_t *at) { return wasm_u32x4_load16x4(at); }
VEC_INLINE vec_pairs vec_load_pairs(const int8_t *at) { return wasm_i16x8_load8x8(at); }
VEC_INLINE vec_i32 vec_mac_i16(vec_i32 sum, vec_i16 a, vec_i16 b) { return sum + wasm_i32x4_dot_i16x8(a, b); }
VEC_INLINE vec_i32 vec_dot(vec_i32 sum, vec_pairs w, const int16_t *x) { return vec_mac_i16(sum, w, wasm_v128_load32_splat(x)); }
VEC_INLINE vec_f32 vec_mac_f32(vec_f32 sum, vec_f32 a, vec_f32 b) { return sum + a * b; }
VEC_INLINE vec_f32 vec_at_least(vec_f32 x, vec_f32 low) { return (vec_f32)wasm_f32x4_pmax((v128_t)x, (v128_t)low); }
VEC_INLINE vec_f32 vec_at_most(vec_f32 x, vec_f32 high) { return (vec_f32)wasm_f32x4_pmin((v128_t)x, (v128_t)high); }
VEC_INLINE vec_i32 vec_clamp(vec_i32 x, vec_i32 low, vec_i32 high) { return wasm_i32x4_min(wasm_i32x4_max(x, low), high); }
VEC_INLINE vec_i32 vec_high(vec_i32 a, vec_i32 b) {
  const v128_t half = wasm_i64x2_splat(1 << 30);
  const v128_t lower = wasm_i64x2_shl(wasm_i64x2_add(wasm_i64x2_extmul_low_i32x4(a, b), half), 1);
  const v128_t upper = wasm_i64x2_shl(wasm_i64x2_add(wasm_i64x2_extmul_high_i32x4(a, b), half), 1);
  return wasm_i32x4_shuffle(lower, upper, 1, 3, 5, 7);
}
VEC_INLINE void vec_store_i16(int16_t *at, vec_i32 x) {
  x = wasm_i16x8_narrow_i32x4(x, x);
  memcpy(at, &x, 8);
}
VEC_INLINE void vec_store_i8(int8_t *at, vec_i32 x) {
  x = wasm_i16x8_narrow_i32x4(x, x);
  x = wasm_i8x16_narrow_i16x8(x, x);
  memcpy(at, &x, 4);
}
#endif
