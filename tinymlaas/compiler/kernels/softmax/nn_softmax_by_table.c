/* As arm_softmax_s8, with the exponentials of the differences -255 to 0 in a table. */
#include "nn_softmax.h"

static void nn_softmax_by_table(const int8_t *in, int32_t rows, int32_t size,
                                const uint32_t *table, int8_t *out) {
  for (; rows > 0; rows--, in += size, out += size) {
    int32_t most = INT8_MIN;
    uint32_t sum = 0; /* Q12.19 */
    NN_UNROLL_4
    for (int32_t i = 0; i < size; i++) most = in[i] > most ? in[i] : most;
    const int32_t last = 255 - most;
    NN_UNROLL_4
    for (int32_t i = 0; i < size; i++) sum += (table[last + in[i]] + 2048) >> 12;
    const int32_t headroom = nn_leading_zeros(sum);
    if (headroom < 4) { /* so many equal values that each share rounds to zero */
      for (int32_t i = 0; i < size; i++) out[i] = INT8_MIN;
      continue;
    }
    const uint32_t scale = (uint32_t)nn_reciprocal((int32_t)((sum << headroom) - 0x80000000u));
    /* Nothing is negative, so both roundings are one addition. */
    const int32_t shift = 34 - headroom;
    const uint64_t halves = (UINT64_C(1) << 30) + ((uint64_t)(UINT32_C(1) << (shift - 1)) << 32);
    NN_UNROLL_4
    for (int32_t i = 0; i < size; i++) {
      const uint32_t share = (uint32_t)((halves + (uint64_t)scale * table[last + in[i]]) >> 32) >> shift;
      out[i] = (int8_t)((int32_t)(share - (share >> 8)) - 128);
    }
  }
}
