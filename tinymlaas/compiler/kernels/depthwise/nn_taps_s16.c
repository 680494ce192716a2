/* Depthwise convolution of int16 for layers whose sums fit 32 bits. The addresses of a pixel's taps
   are computed once for all channels. Channels are computed in pairs, whose weights alternate, and
   the last of an odd number alone. */
#include "nn_narrow_s16.h"

#define NN_MOST_TAPS_S16 32

typedef struct {
  int32_t batch, height, width, depth, out_height, out_width;
  int32_t window_height, window_width;
  int32_t stride_y, stride_x, dilation_y, dilation_x, top, left;
  int32_t low, high;
} nn_taps_s16_shape;

/* Add to `sums` two taps of two channels, which are at `first` and `second`. */
NN_ALWAYS_INLINE void nn_taps_s16_four(const int8_t *w, const int16_t *first, const int16_t *second,
                                int32_t *sums) {
#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
  const uint32_t word = nn_word_s16(w), x = nn_word_s16(first), y = nn_word_s16(second);
  uint32_t one, two, low, high;
  __asm("sxtb16 %0, %1" : "=r"(one) : "r"(word));
  __asm("sxtb16 %0, %1, ror #8" : "=r"(two) : "r"(word));
  __asm("pkhbt %0, %1, %2, lsl #16" : "=r"(low) : "r"(x), "r"(y));
  __asm("pkhtb %0, %1, %2, asr #16" : "=r"(high) : "r"(y), "r"(x));
  sums[0] = nn_smlad_s16(one, low, sums[0]);
  sums[1] = nn_smlad_s16(two, high, sums[1]);
#else
  sums[0] += (int32_t)w[0] * first[0] + (int32_t)w[2] * second[0];
  sums[1] += (int32_t)w[1] * first[1] + (int32_t)w[3] * second[1];
#endif
}

/* `zeros` has room for one pixel. It serves as every pixel outside the image. */
NN_ALWAYS_INLINE void nn_taps_s16(const nn_taps_s16_shape *p, int32_t taps, const int8_t *weights,
                           const int32_t *params, const int16_t *input, int16_t *output,
                           int16_t *zeros) {
  memset(zeros, 0, (size_t)p->depth * sizeof *zeros);
  for (int32_t n = 0; n < p->batch; n++, input += p->height * p->width * p->depth) {
    for (int32_t oy = 0; oy < p->out_height; oy++) {
      for (int32_t ox = 0; ox < p->out_width; ox++) {
        const int16_t *at[NN_MOST_TAPS_S16], **next = at;
        for (int32_t ky = 0; ky < p->window_height; ky++) {
          const int32_t y = oy * p->stride_y - p->top + ky * p->dilation_y;
          for (int32_t kx = 0; kx < p->window_width; kx++) {
            const int32_t x = ox * p->stride_x - p->left + kx * p->dilation_x;
            const int inside = y >= 0 && y < p->height && x >= 0 && x < p->width;
            *next++ = inside ? input + (y * p->width + x) * p->depth : zeros;
          }
        }
        const int8_t *w = weights;
        int32_t c = 0;
        for (; c + 1 < p->depth; c += 2, w += 2 * taps) {
          int32_t sums[2] = {params[2 * c], params[2 * c + 2]}, place = c;
#if defined(__GNUC__) && __GNUC__ >= 8
          __asm("" : "+r"(place)); /* otherwise gcc keeps a pointer for each tap, more than it has registers */
#pragma GCC unroll 16
#endif
          for (int32_t k = 0; k + 1 < taps; k += 2) {
            nn_taps_s16_four(w + 2 * k, at[k] + place, at[k + 1] + place, sums);
            NN_BARRIER(); /* or gcc loads all operands first */
          }
          if (taps % 2) {
            sums[0] += (int32_t)w[2 * taps - 2] * at[taps - 1][place];
            sums[1] += (int32_t)w[2 * taps - 1] * at[taps - 1][place + 1];
          }
          *output++ = nn_narrow_s16(sums[0], params[2 * c + 1], p->low, p->high);
          *output++ = nn_narrow_s16(sums[1], params[2 * c + 3], p->low, p->high);
        }
        if (c == p->depth) continue;
        int32_t sum = params[2 * c];
        for (int32_t k = 0; k < taps; k++) sum += (int32_t)w[k] * at[k][c];
        *output++ = nn_narrow_s16(sum, params[2 * c + 1], p->low, p->high);
      }
    }
  }
}
