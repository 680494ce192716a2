/* Transposed convolution, int8, gathered: each output sums the inputs that would be scattered to
   it, so no buffer of accumulators is needed. Weights are OHWI. */
#include "nn_support.h"

typedef struct {
  int32_t batch, in_h, in_w, in_c, out_h, out_w, out_c;
  int32_t window_h, window_w, stride_h, stride_w, pad_top, pad_left;
  int32_t input_zero, output_zero, low, high;
} nn_transpose_conv;

#if defined(__thumb__) && !defined(__thumb2__)
/* With only eight registers, the loop needs a function of its own, and its count as the index. */
NN_SHARED int32_t nn_transpose_conv_dot(const int8_t *w, const int8_t *x, int32_t count, int32_t zero) {
  int32_t sum = 0;
  while (count--) sum += w[count] * (x[count] - zero);
  return sum;
}
#else
NN_INLINE int32_t nn_transpose_conv_dot(const int8_t *w, const int8_t *x, int32_t count, int32_t zero) {
  int32_t sum = 0;
  for (int32_t i = 0; i < count; i++) sum += w[i] * (x[i] - zero);
  return sum;
}
#endif

/* `y` and `x` count from the padding's edge. Each step to an earlier input is `stride` taps on. */
NN_INLINE int32_t nn_transpose_conv_sum(const nn_transpose_conv *p, const int8_t *image,
                                        const int8_t *weights, int32_t y, int32_t x) {
  if ((y | x) < 0) return 0; /* the padding may be negative */
  int32_t sum = 0, row = y / p->stride_h;
  for (int32_t ky = y - row * p->stride_h; ky < p->window_h && row >= 0; ky += p->stride_h, row--) {
    if (row >= p->in_h) continue;
    int32_t column = x / p->stride_w;
    for (int32_t kx = x - column * p->stride_w; kx < p->window_w && column >= 0; kx += p->stride_w, column--) {
      if (column >= p->in_w) continue;
      const int8_t *w = weights + (ky * p->window_w + kx) * p->in_c;
      const int8_t *pixel = image + (row * p->in_w + column) * p->in_c;
      sum += nn_transpose_conv_dot(w, pixel, p->in_c, p->input_zero);
    }
  }
  return sum;
}

static void nn_transpose_conv_s8(const nn_transpose_conv *p, const int8_t *weights,
                                 const int32_t *bias, const int32_t *multiplier,
                                 const int32_t *shift, const int8_t *input, int8_t *output) {
  const int32_t window = p->window_h * p->window_w * p->in_c;
  for (int32_t n = 0; n < p->batch; n++, input += p->in_h * p->in_w * p->in_c) {
    for (int32_t y = p->pad_top; y < p->pad_top + p->out_h; y++) {
      for (int32_t x = p->pad_left; x < p->pad_left + p->out_w; x++) {
        for (int32_t oc = 0; oc < p->out_c; oc++) {
          int32_t sum = nn_transpose_conv_sum(p, input, weights + oc * window, y, x);
          sum = nn_add(nn_requantize(bias[oc] + sum, multiplier[oc], shift[oc]), p->output_zero);
          *output++ = (int8_t)nn_clamp(sum, p->low, p->high);
        }
      }
    }
  }
}
