/* Copies forwards. A small C library's memmove would take a byte at a time. */
#include <stdint.h>
#include "nn_compiler.h"

NN_INLINE void nn_copy_samples(int16_t *to, const int16_t *from, int32_t count) {
  for (; count >= 4; count -= 4, to += 4, from += 4) {
    const int16_t a = from[0], b = from[1], c = from[2], d = from[3];
    to[0] = a, to[1] = b, to[2] = c, to[3] = d;
    NN_BARRIER();
  }
  while (count-- > 0) *to++ = *from++;
}
