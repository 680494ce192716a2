/* Maps the range of a row and 0 to 255 steps, less their zero point; returns the size of a step.
   TFLite finds the zero point in double precision, which would cost up to 7 kB of flash. So it
   differs by one in 2 of a million rows, and one end of the range is clamped a step earlier. */
#include "nn_f32.h"

NN_SHARED float nn_quantize_asymmetric_f32(const float *x, int32_t size, int16_t *steps) {
  float low = 0.0f, high = 0.0f, scale = 1.0f, inverse = 0.0f;
  int32_t zero = 0;
  for (int32_t i = 0; i < size; i++) {
    low = nn_at_most(low, x[i]);
    high = nn_at_least(high, x[i]);
  }
  if (low < high) {
    scale = (high - low) / 255.0f;
    inverse = 1.0f / scale;
    const float below = low / scale, above = high / scale;
    const float exact = 128.0f - below < 127.0f + above ? -128.0f - below : 127.0f - above;
    zero = nn_round(nn_at_least(nn_at_most(exact, 127.0f), -128.0f));
  }
  for (int32_t i = 0; i < size; i++) {
    const int32_t step = nn_round(x[i] * inverse) + zero;
    steps[i] = (int16_t)((step < -128 ? -128 : step > 127 ? 127 : step) - zero);
  }
  return scale;
}
