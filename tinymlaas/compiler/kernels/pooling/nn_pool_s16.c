/* Average and maximum pooling of int16; padding does not count. */
#include "nn_support.h"

typedef struct {
  int32_t batch, height, width, depth, out_height, out_width;
  int32_t window_height, window_width, stride_y, stride_x, top, left, low, high;
} nn_pool_s16_shape;

static void nn_pool_s16(const nn_pool_s16_shape *p, int32_t most, const int16_t *input,
                        int16_t *output) {
  const int32_t row = p->width * p->depth;
  for (int32_t n = 0; n < p->batch; n++, input += p->height * row) {
    for (int32_t place = 0; place < p->out_height * p->out_width; place++) {
      const int32_t top = place / p->out_width * p->stride_y - p->top;
      const int32_t left = place % p->out_width * p->stride_x - p->left;
      const int32_t y0 = top < 0 ? 0 : top, x0 = left < 0 ? 0 : left;
      const int32_t bottom = top + p->window_height, right = left + p->window_width;
      const int32_t y1 = bottom > p->height ? p->height : bottom;
      const int32_t x1 = right > p->width ? p->width : right;
      const int32_t count = (y1 - y0) * (x1 - x0);
      for (int32_t c = 0; c < p->depth; c++) {
        int32_t sum = 0, top_value = INT16_MIN;
        for (int32_t y = y0; y < y1; y++) {
#if defined(__clang__) && defined(__GNUC__) && defined(__ARM_FEATURE_MVE) /* its gather of a row of four never ends */
#pragma clang loop vectorize(disable)
#endif
          for (int32_t x = x0; x < x1; x++) {
            const int32_t value = input[y * row + x * p->depth + c];
            sum += value;
            if (value > top_value) top_value = value;
          }
        }
        sum = (sum > 0 ? sum + count / 2 : sum - count / 2) / count;
        *output++ = (int16_t)nn_clamp(most ? top_value : sum, p->low, p->high);
      }
    }
  }
}
