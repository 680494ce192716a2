/* Division of quantised integers, with the steps of TFLite's reference/div.h. */
#include "nn_bits.h"
#include "nn_exp.h"

/* 1 / |value| is inverse / 2^31 / 2^exponent. */
typedef struct {
  int32_t value;
  int32_t inverse;
  int32_t exponent;
} nn_divisor;

NN_INLINE nn_divisor nn_make_divisor(int32_t value) {
  const uint32_t size = (uint32_t)(value < 0 ? -value : value);
  nn_divisor divisor;
  divisor.value = value;
  divisor.exponent = nn_bit_length(size) - 1;
  /* For 0, TFLite's iteration overflows to this number. */
  divisor.inverse = size ? nn_reciprocal((int32_t)((size << (31 - divisor.exponent)) & INT32_MAX))
                         : INT32_C(-1515870788);
  return divisor;
}

/* value / divisor * multiplier / 2^31 * 2^shift, for nine bits each and a shift of at most 21. */
NN_INLINE int32_t nn_divide(int32_t value, nn_divisor divisor, int32_t multiplier, int32_t shift) {
  const int32_t dividend = divisor.value < 0 ? -value : value;
  const int32_t headroom = 31 - nn_bit_length((uint32_t)(dividend < 0 ? ~dividend : dividend));
  const int32_t quotient = nn_requantize(dividend, divisor.inverse, headroom);
  const int32_t scaled = nn_doubling_high_mul(quotient, multiplier);
  const int32_t right = divisor.exponent + headroom - shift;
  /* TFLite shifts by 32 or more all the same, and its interpreters then give this. */
  if (right > 31) return nn_add(scaled >> (right & 31), scaled >= 0);
  return nn_rounding_shift(scaled, right);
}
