/* A second-order section of a filter, in direct form I with feedback of its rounding errors. */
#include <stdint.h>
#include "nn_compiler.h"

/* Filters `signal` in place. `state` has the last two inputs, outputs and errors.
   a1 and a2 have 30 fraction bits, and k1 and k2 are their negatives as whole numbers. */
NN_INLINE void nn_biquad(int32_t *signal, int32_t count, int32_t *state, int32_t b0, int32_t b1,
                         int32_t b2, int32_t shift, int32_t a1, int32_t a2, int32_t k1, int32_t k2) {
  int32_t x1 = state[0], x2 = state[1], y1 = state[2], y2 = state[3], e1 = state[4], e2 = state[5];
  for (int32_t i = 0; i < count; i++) {
    const int32_t x = signal[i];
    int64_t sum = (((int64_t)b0 * x + (int64_t)b1 * x1 + (int64_t)b2 * x2) >> shift) * 256;
    sum += (k1 * e1 + k2 * e2) + INT64_C(0x20000000) - (int64_t)a1 * y1 - (int64_t)a2 * y2;
    x2 = x1, x1 = x;
    y2 = y1, y1 = (int32_t)(sum >> 30);
    e2 = e1, e1 = (int32_t)(sum & INT32_C(0x3FFFFFFF)) - INT32_C(0x20000000);
    signal[i] = y1;
  }
  state[0] = x1, state[1] = x2, state[2] = y1, state[3] = y2, state[4] = e1, state[5] = e2;
}
