#include "nn_vector_f32.h"
#if defined(VEC_LANES)
/* Whether an image may be transformed. The rounding error of an input reaches all outputs of its
   patch, also those whose windows do not have it. So no input may be NaN or infinite, and either
   all are `harmless`, or no pixel is over `contrast` times as large as another. */
NN_ONCE VEC_TARGET int vec_winograd_suits(const float *x, ptrdiff_t pixels, ptrdiff_t channels, float harmless, float contrast) {
  const ptrdiff_t size = pixels * channels;
  vec_u32 beyond = (vec_u32)~(vec_abs(vec_load_f32(x + size - VEC_LANES)) <= vec_all_f32(harmless));
  NN_UNROLL_4 for (ptrdiff_t i = 0; i < size - VEC_LANES; i += VEC_LANES) {
    beyond |= (vec_u32)~(vec_abs(vec_load_f32(x + i)) <= vec_all_f32(harmless));
  }
  uint32_t any_beyond = 0;
  for (int lane = 0; lane < VEC_LANES; lane++) any_beyond |= beyond[lane];
  if (!any_beyond) return 1;
  vec_f32 largest = vec_all_f32(0.0f), smallest = vec_all_f32(1e15f);
  for (; pixels > 0; pixels--, x += channels) {
    vec_f32 pixel = vec_abs(vec_load_f32(x + channels - VEC_LANES));
    for (ptrdiff_t i = 0; i < channels - VEC_LANES; i += VEC_LANES) pixel = vec_larger(pixel, vec_abs(vec_load_f32(x + i)));
    pixel = vec_largest(pixel);
    largest = vec_larger(largest, pixel), smallest = vec_at_most(smallest, pixel);
  }
  return largest[0] <= contrast * smallest[0];
}
#endif
