/* TFLite's rescaling for any sum and any scale, where the quicker _scale would overflow or would have
   to shift left. It follows the header of an instruction set. */
#include "nn_vector.h"
/* `shift` is to the right, and negative for a scale of 1 or more. Sums wrap, as TFLite's do. */
#define NN_DEFINE_ANY_SCALE(attributes, v, Unsigned) \
  attributes v##_i32 v##_any_scale(v##_i32 sum, v##_i32 bias, v##_i32 multiplier, v##_i32 shift) { \
    const v##_i32 left = -shift & (shift >> 31), right = shift + left; \
    const v##_i32 high = v##_high((v##_i32)(((Unsigned)sum + (Unsigned)bias) << (Unsigned)left), multiplier); \
    const v##_i32 mask = (v##_i32)(((Unsigned)v##_all_i32(1) << (Unsigned)right) - 1u); \
    const v##_i32 threshold = (mask >> 1) - (high >> 31); /* halves round away from zero */ \
    return (high >> right) - ((threshold - (high & mask)) >> 31); \
  }
NN_DEFINE_ANY_SCALE(NN_INLINE, one, uint32_t)
#if defined(VEC_LANES)
typedef uint32_t vec_unsigned __attribute__((vector_size(4 * VEC_LANES)));
NN_DEFINE_ANY_SCALE(VEC_INLINE, vec, vec_unsigned)
#endif
#if defined(WIDE_LANES)
typedef uint32_t wide_unsigned __attribute__((vector_size(64)));
typedef uint64_t wide_products __attribute__((vector_size(64)));
WIDE_INLINE wide_i32 wide_high(wide_i32 a, wide_i32 b) {
  const wide_products even = (wide_products)WIDE_OP("vpmuldq", a, b) + (1u << 30);
  const wide_products odd = (wide_products)WIDE_OP("vpmuldq", (wide_products)a >> 32, (wide_products)b >> 32) + (1u << 30);
  return (wide_i32)((even << 1 >> 32) | (odd >> 31 << 32));
}
NN_DEFINE_ANY_SCALE(WIDE_INLINE, wide, wide_unsigned)
#endif
