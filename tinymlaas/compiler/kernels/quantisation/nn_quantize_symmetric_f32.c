/* Maps the largest magnitude of a row to 127 steps; returns the size of a step. */
#include "nn_f32.h"

NN_SHARED float nn_quantize_symmetric_f32(const float *x, int32_t size, int16_t *steps) {
  float peak = 0.0f;
  for (int32_t i = 0; i < size; i++) peak = nn_at_least(peak, fabsf(x[i]));
  const float inverse = peak > 0.0f ? 127.0f / peak : 0.0f;
  for (int32_t i = 0; i < size; i++) steps[i] = (int16_t)nn_round(x[i] * inverse);
  return peak > 0.0f ? peak / 127.0f : 1.0f;
}
