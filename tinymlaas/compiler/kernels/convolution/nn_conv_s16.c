/* Convolution of int16 by int8 weights (OHWI): any stride, padding, dilation and grouping. */
#include "nn_dot_s16.h"
#include "nn_scaling_s16.h"

/* An output reads `slice` of the `depth` input channels. */
typedef struct {
  int32_t batch, height, width, depth, out_height, out_width, channels;
  int32_t window_height, window_width, slice;
  int32_t stride_y, stride_x, dilation_y, dilation_x, top, left;
} nn_conv_s16_shape;

/* Sum `rows` channels for the window at (y, x). `image` points at their first input channel. */
static void nn_conv_s16_sums(const nn_conv_s16_shape *p, const int8_t *weights, int32_t rows,
                             const int16_t *image, int32_t y, int32_t x, int64_t *sums) {
  const int32_t line = p->window_width * p->slice;
  const int32_t step = p->window_height * line;
  for (int32_t ky = 0; ky < p->window_height; ky++, y += p->dilation_y, weights += line) {
    if (y < 0 || y >= p->height) continue;
    const int16_t *pixels = image + y * p->width * p->depth;
    if (p->dilation_x == 1 && p->slice == p->depth) { /* pixels and weights are contiguous */
      const int32_t from = x < 0 ? -x : 0;
      const int32_t to = x + p->window_width > p->width ? p->width - x : p->window_width;
      nn_dot_s16(weights + from * p->slice, step, rows, pixels + (x + from) * p->depth,
                 (to - from) * p->slice, sums);
      continue;
    }
    for (int32_t kx = 0; kx < p->window_width; kx++) {
      const int32_t at = x + kx * p->dilation_x;
      if (at < 0 || at >= p->width) continue;
      nn_dot_s16(weights + kx * p->slice, step, rows, pixels + at * p->depth, p->slice, sums);
    }
  }
}

static void nn_conv_s16(const nn_conv_s16_shape *p, const nn_scaling_s16 *scaling,
                        const int8_t *weights, const int16_t *input, int16_t *output) {
  const int32_t window = p->window_height * p->window_width * p->slice;
  const int32_t group = p->channels / (p->depth / p->slice);
  for (int32_t n = 0; n < p->batch; n++, input += p->height * p->width * p->depth) {
    for (int32_t place = 0; place < p->out_height * p->out_width; place++) {
      const int32_t y = place / p->out_width * p->stride_y - p->top;
      const int32_t x = place % p->out_width * p->stride_x - p->left;
      for (int32_t c = 0; c < p->channels;) {
        const int32_t left = group - c % group;
        const int32_t rows = left < 4 ? left : 4;
        int64_t sums[4] = {0, 0, 0, 0};
        nn_conv_s16_sums(p, weights + c * window, rows, input + c / group * p->slice, y, x, sums);
        for (int32_t i = 0; i < rows; i++, c++) *output++ = nn_scaled_s16(scaling, c, sums[i]);
      }
    }
  }
}
