/* Depthwise convolution of int16 by int8 weights [1, H, W, C x M]. */
#include "nn_scaling_s16.h"

typedef struct {
  int32_t batch, height, width, depth, out_height, out_width, multiplier;
  int32_t window_height, window_width;
  int32_t stride_y, stride_x, dilation_y, dilation_x, top, left;
} nn_depthwise_conv_s16_shape;

static void nn_depthwise_conv_s16(const nn_depthwise_conv_s16_shape *p, const nn_scaling_s16 *scaling,
                                  const int8_t *weights, const int16_t *input, int16_t *output) {
  const int32_t channels = p->depth * p->multiplier;
  for (int32_t n = 0; n < p->batch; n++, input += p->height * p->width * p->depth) {
    for (int32_t place = 0; place < p->out_height * p->out_width; place++) {
      const int32_t top = place / p->out_width * p->stride_y - p->top;
      const int32_t left = place % p->out_width * p->stride_x - p->left;
      for (int32_t c = 0; c < channels; c++) {
        const int16_t *image = input + c / p->multiplier;
        int64_t sum = 0;
        for (int32_t ky = 0; ky < p->window_height; ky++) {
          const int32_t y = top + ky * p->dilation_y;
          if (y < 0 || y >= p->height) continue;
          const int8_t *w = weights + ky * p->window_width * channels + c;
          for (int32_t kx = 0; kx < p->window_width; kx++, w += channels) {
            const int32_t x = left + kx * p->dilation_x;
            if (x < 0 || x >= p->width) continue;
            sum += (int32_t)*w * image[(y * p->width + x) * p->depth];
          }
        }
        *output++ = nn_scaled_s16(scaling, c, sum);
      }
    }
  }
}
