/* What the vector kernels share. It follows the header of an instruction set. */
#include "nn_scalar.h"
#if defined(VEC_LANES)
#define VEC_KERNEL(name) (VEC_USABLE ? vec_##name : one_##name)
VEC_INLINE vec_i32 vec_all_i32(int32_t x) { return x - (vec_i32){0}; }
VEC_INLINE vec_f32 vec_all_f32(float x) { return x - (vec_f32){0}; }
VEC_INLINE vec_i32 vec_load_i32(const int32_t *at) { vec_i32 x; memcpy(&x, at, sizeof x); return x; }
VEC_INLINE vec_f32 vec_load_f32(const float *at) { vec_f32 x; memcpy(&x, at, sizeof x); return x; }
VEC_INLINE void vec_store_f32(float *at, vec_f32 x) { memcpy(at, &x, sizeof x); }
VEC_INLINE vec_f32 vec_to_f32(vec_i32 x) { return __builtin_convertvector(x, vec_f32); }
VEC_INLINE vec_i32 vec_to_i32(vec_f32 x) { return __builtin_convertvector(x, vec_i32); }
/* The compiler must have x in a register here. So it loads x only once, and turns no loop into memcpy. */
VEC_INLINE vec_f32 vec_in_register(vec_f32 x) {
#if defined(__x86_64__)
  __asm("" : "+x"(x));
#elif defined(__ARM_NEON)
  __asm("" : "+w"(x));
#else
  __asm("" : "+r"(x));
#endif
  return x;
}
/* `low` and `high` are those of int8 unless `bounded`. */
VEC_INLINE void vec_store_within(int8_t *at, vec_i32 x, vec_i32 low, vec_i32 high, int bounded) {
#if !defined(VEC_SATURATES)
  bounded = 1;
#endif
  if (__builtin_expect(bounded, 0)) x = vec_clamp(x, low, high);
  vec_store_i8(at, x);
}
#else
#define VEC_KERNEL(name) one_##name
#endif
#if defined(__GNUC__) && !defined(__clang__)
#define NN_ONCE static __attribute__((noinline, noclone, unused)) /* not a copy for each layer */
#elif defined(__GNUC__)
#define NN_ONCE static __attribute__((noinline, unused))
#else
#define NN_ONCE static
#endif

/* Windows that slide over a plane without padding; distances count elements. A window consists of
   `runs` runs of `depth` elements, each at its offset from the window's corner. */
typedef struct {
  ptrdiff_t columns, column_step, row_step, runs, depth, channels;
  int32_t zero;
  float low, high;
} nn_windows;
typedef void nn_quads(const nn_windows *windows, const int32_t *offsets, const void *plane,
    const int8_t *weights, const int32_t *params, int8_t *y, ptrdiff_t first, ptrdiff_t last);

/* Widens `rows` rows, which lie `step` apart in `to`. Compilers make vectors of the fixed loop. */
NN_ONCE void nn_widen_rows(int16_t *restrict to, const int8_t *restrict from, size_t rows, size_t size, size_t step, int16_t zero) {
  for (; rows > 0; rows--, to += step, from += size) {
#if defined(VEC_WIDENS)
    if (VEC_USABLE) vec_widen(to, from, size, zero);
    else
#endif
    for (size_t at = 0; at + 16 <= size; at += 16) {
      for (size_t i = 0; i < 16; i++) to[at + i] = (int16_t)(from[at + i] - zero);
    }
    for (size_t at = size - size % 16; at < size; at++) to[at] = (int16_t)(from[at] - zero);
  }
}

/* Likewise copies them with the bits of `flip` inverted. */
NN_ONCE void nn_flip_rows(int8_t *restrict to, const int8_t *restrict from, size_t rows, size_t size, size_t step, int8_t flip) {
  for (; rows > 0; rows--, to += step, from += size) {
    size_t at = 0;
    for (; at + 64 <= size; at += 64) {
      NN_UNROLL for (size_t part = at; part < at + 64; part += 16) {
        for (size_t i = 0; i < 16; i++) to[part + i] = from[part + i] ^ flip;
      }
    }
    for (; at + 16 <= size; at += 16) {
      for (size_t i = 0; i < 16; i++) to[at + i] = from[at + i] ^ flip;
    }
    for (; at < size; at++) to[at] = from[at] ^ flip;
  }
}

NN_ONCE void nn_copy_rows(void *to, const void *from, size_t rows, size_t bytes, size_t step) {
  for (size_t row = 0; row < rows; row++) memcpy((char *)to + row * step, (const char *)from + row * bytes, bytes);
}

/* Fills all of a plane's `total` bytes but its rows, the first of which begins at `begin`. */
NN_ONCE void nn_fill_margins(void *plane, int value, size_t total, size_t begin, size_t rows, size_t bytes, size_t step) {
  size_t at = 0;
  for (; rows > 0; rows--, at = begin + bytes, begin += step) memset((char *)plane + at, value, begin - at);
  memset((char *)plane + at, value, total - at);
}
