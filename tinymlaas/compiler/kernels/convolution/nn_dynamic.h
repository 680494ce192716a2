/* What products of dynamically quantised inputs need. Their steps arrive as int16, less their zero
   point. Compilers make vectors of the fixed loops. */
#include "nn_vector.h"

/* Of an output pixel's window: the size of a step, the plane's number for 0, and the sum of the steps. */
typedef struct { float scale; int32_t zero, total; } nn_pixel;
typedef void nn_dynamic_quads(const nn_windows *windows, const int32_t *offsets, const void *plane, const int8_t *weights,
    const int32_t *params, const float *factors, const nn_pixel *pixels, float *y, ptrdiff_t first, ptrdiff_t last);

/* Copies `rows` rows of steps with one scale as bytes, which lie `step` apart in `to`. The steps and 0
   span at most 255, so all fit if the smallest becomes `lowest`. Returns the byte that stands for 0. */
NN_ONCE int32_t nn_narrow_rows(uint8_t *restrict to, const int16_t *restrict from, size_t rows, size_t size, size_t step, int32_t lowest) {
  const size_t count = rows * size;
  int16_t lanes[16] = {0}, least = 0;
  for (size_t at = 0; at + 16 <= count; at += 16) {
    for (size_t i = 0; i < 16; i++) lanes[i] = from[at + i] < lanes[i] ? from[at + i] : lanes[i];
  }
  for (size_t i = 0; i < 16; i++) least = lanes[i] < least ? lanes[i] : least;
  for (size_t at = count - count % 16; at < count; at++) least = from[at] < least ? from[at] : least;
  const int32_t zero = lowest - least;
  for (; rows > 0; rows--, to += step, from += size) {
    for (size_t at = 0; at + 16 <= size; at += 16) {
      for (size_t i = 0; i < 16; i++) to[at + i] = (uint8_t)(from[at + i] + zero);
    }
    for (size_t at = size - size % 16; at < size; at++) to[at] = (uint8_t)(from[at] + zero);
  }
  return zero;
}

NN_INLINE int32_t nn_sum_steps(const int16_t *steps, size_t count) {
  int32_t total = 0;
  for (size_t at = 0; at < count - count % 16; at++) total += steps[at];
  for (size_t at = count - count % 16; at < count; at++) total += steps[at];
  return total;
}
