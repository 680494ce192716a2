/* Tests a state whose layers stop at the largest float, so that an overflow gives no infinity. */
#include "nn_finite.h"
NN_ALWAYS_INLINE int nn_none_huge(const uint8_t *floats, size_t count) {
  for (size_t i = 0; i < count; i++) {
    if (nn_float_bits_at(floats, i) << 1 >= UINT32_C(0xE3000000)) return 0; /* 2^100 and NaN */
  }
  return 1;
}
