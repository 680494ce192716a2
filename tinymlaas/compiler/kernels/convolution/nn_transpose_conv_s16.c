/* Transposed convolution of int16 by int8 weights (OHWI), gathered: each output sums the inputs
   that would be scattered to it, so no buffer of accumulators is needed. */
#include "nn_dot_s16.h"
#include "nn_scaling_s16.h"

typedef struct {
  int32_t batch, height, width, depth, out_height, out_width, channels;
  int32_t window_height, window_width, stride_y, stride_x, top, left;
} nn_transpose_conv_s16_shape;

static void nn_transpose_conv_s16_sums(const nn_transpose_conv_s16_shape *p, const int8_t *weights,
                                       int32_t rows, const int16_t *image, int32_t place,
                                       int64_t *sums) {
  const int32_t step = p->window_height * p->window_width * p->depth;
  for (int32_t ky = 0; ky < p->window_height; ky++) {
    const int32_t y = place / p->out_width + p->top - ky;
    if (y < 0 || y % p->stride_y || y / p->stride_y >= p->height) continue;
    for (int32_t kx = 0; kx < p->window_width; kx++) {
      const int32_t x = place % p->out_width + p->left - kx;
      if (x < 0 || x % p->stride_x || x / p->stride_x >= p->width) continue;
      nn_dot_s16(weights + (ky * p->window_width + kx) * p->depth, step, rows,
                 image + (y / p->stride_y * p->width + x / p->stride_x) * p->depth, p->depth, sums);
    }
  }
}

static void nn_transpose_conv_s16(const nn_transpose_conv_s16_shape *p,
                                  const nn_scaling_s16 *scaling, const int8_t *weights,
                                  const int16_t *input, int16_t *output) {
  const int32_t window = p->window_height * p->window_width * p->depth;
  for (int32_t n = 0; n < p->batch; n++, input += p->height * p->width * p->depth) {
    for (int32_t place = 0; place < p->out_height * p->out_width; place++) {
      for (int32_t c = 0; c < p->channels;) {
        const int32_t rows = p->channels - c < 4 ? p->channels - c : 4;
        int64_t sums[4] = {0, 0, 0, 0};
        nn_transpose_conv_s16_sums(p, weights + c * window, rows, input, place, sums);
        for (int32_t i = 0; i < rows; i++, c++) *output++ = nn_scaled_s16(scaling, c, sums[i]);
      }
    }
  }
}
