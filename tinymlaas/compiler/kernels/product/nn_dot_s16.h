/* Products of int8 weights and int16 values, summed without overflow. */
#include <stdint.h>
#include <string.h>

/* The sum of this many products of at most 2^22 fits 32 bits. A multiple of four. */
#define NN_RUN_S16 508

#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
NN_INLINE uint32_t nn_dot_word_s16(const void *from) {
  uint32_t word;
  memcpy(&word, from, sizeof word);
  return word;
}

/* sum + four products: bytes 0 and 2 of `weights` by the halves of `even`, 1 and 3 by `odd`'s. */
NN_INLINE int32_t nn_dot_four_s16(int32_t sum, uint32_t weights, uint32_t even, uint32_t odd) {
  uint32_t low, high;
  __asm("sxtb16 %0, %1" : "=r"(low) : "r"(weights));
  __asm("sxtb16 %0, %1, ror #8" : "=r"(high) : "r"(weights));
  __asm("smlad %0, %1, %2, %0" : "+r"(sum) : "r"(low), "r"(even));
  __asm("smlad %0, %1, %2, %0" : "+r"(sum) : "r"(high), "r"(odd));
  return sum;
}
#endif

/* Add to `sums` the products of `count` values with each of `rows` (1 to 4) rows of weights. A row
   begins `step` weights after the one before. */
static void nn_dot_s16(const int8_t *weights, int32_t step, int32_t rows, const int16_t *values,
                       int32_t count, int64_t *sums) {
  /* rows that do not exist repeat the first */
  const int8_t *w1 = weights + (rows > 1 ? step : 0);
  const int8_t *w2 = weights + (rows > 2 ? 2 * step : 0);
  const int8_t *w3 = weights + (rows > 3 ? 3 * step : 0);
  const int8_t *w0 = weights;
  while (count > 0) {
    int32_t left = count < NN_RUN_S16 ? count : NN_RUN_S16;
    int32_t s0 = 0, s1 = 0, s2 = 0, s3 = 0;
    count -= left;
#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
    for (; left >= 4; left -= 4, values += 4, w0 += 4, w1 += 4, w2 += 4, w3 += 4) {
      const uint32_t one = nn_dot_word_s16(values), two = nn_dot_word_s16(values + 2);
      uint32_t even, odd;
      __asm("pkhbt %0, %1, %2, lsl #16" : "=r"(even) : "r"(one), "r"(two));
      __asm("pkhtb %0, %1, %2, asr #16" : "=r"(odd) : "r"(two), "r"(one));
      s0 = nn_dot_four_s16(s0, nn_dot_word_s16(w0), even, odd);
      s1 = nn_dot_four_s16(s1, nn_dot_word_s16(w1), even, odd);
      s2 = nn_dot_four_s16(s2, nn_dot_word_s16(w2), even, odd);
      s3 = nn_dot_four_s16(s3, nn_dot_word_s16(w3), even, odd);
    }
#endif
    for (; left > 0; left--) {
      const int32_t value = *values++;
      s0 += *w0++ * value;
      s1 += *w1++ * value;
      s2 += *w2++ * value;
      s3 += *w3++ * value;
    }
    sums[0] += s0;
    sums[1] += s1;
    sums[2] += s2;
    sums[3] += s3;
  }
}
