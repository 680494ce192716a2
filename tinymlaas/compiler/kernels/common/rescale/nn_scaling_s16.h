/* From an accumulator to int16, as TFLite does for int8 weights and int16 values. */
#include "nn_support.h"

/* One entry for each channel. If a bias needs 64 bits, `bias` is 0 and `long_bias` has them all.
   Without `shift`, the lower half of a scale is a multiplier of 15 bits, the upper half a shift to
   the right. With `shift`, sums have only 32 bits. */
typedef struct {
  const int32_t *bias;
  const int64_t *long_bias;
  const int32_t *scale, *shift;
  int32_t low, high;
} nn_scaling_s16;

NN_INLINE int32_t nn_scale_s16(int64_t sum, int32_t multiplier, int32_t shift) {
  return (int32_t)((sum * multiplier + (INT64_C(1) << (shift - 1))) >> shift);
}

NN_INLINE int16_t nn_scaled_s16(const nn_scaling_s16 *p, int32_t channel, int64_t sum) {
  const int32_t scale = p->scale[channel];
  int32_t value;
  sum += p->bias ? p->bias[channel] : p->long_bias[channel];
  if (p->shift)
    value = nn_requantize((int32_t)sum, scale, p->shift[channel]);
  else
    value = nn_scale_s16(sum, scale & 0x7FFF, scale >> 16);
  return (int16_t)nn_clamp(value, p->low, p->high);
}
