/* Sums of int8 weights times int16 values that fit 32 bits for any values, and their scaling. */
#include "nn_support.h"
#include <string.h>

/* The upper half of `scale` is a multiplier of 15 bits, the lower half a right shift minus 17. */
NN_ALWAYS_INLINE int16_t nn_narrow_s16(int32_t sum, int32_t scale, int32_t low, int32_t high) {
  int32_t value;
#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
  __asm("smulwt %0, %1, %2" : "=r"(value) : "r"(sum), "r"(scale));
#else
  const int32_t multiplier = scale >> 16;
  value = (sum >> 16) * multiplier;
  value += (int32_t)(((uint32_t)sum & 0xFFFF) * (uint32_t)multiplier >> 16);
#endif
  return (int16_t)nn_clamp(((value >> (scale & 0xFF)) + 1) >> 1, low, high);
}

#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
NN_ALWAYS_INLINE uint32_t nn_word_s16(const void *from) {
  uint32_t word;
  memcpy(&word, from, sizeof word);
  return word;
}

NN_ALWAYS_INLINE int32_t nn_smlad_s16(uint32_t a, uint32_t b, int32_t sum) {
  __asm("smlad %0, %1, %2, %0" : "+r"(sum) : "r"(a), "r"(b));
  return sum;
}
#endif

/* Multiply two weights of each of two channels, which alternate, by two values of each of `pixels`
   (1 or 2). `sums` has the first channel's sums, then the second's. */
NN_ALWAYS_INLINE void nn_pair_s16(const int8_t *w, const int16_t *one, const int16_t *two, int pixels,
                           int32_t *sums) {
#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
  const uint32_t word = nn_word_s16(w), x = nn_word_s16(one), y = pixels > 1 ? nn_word_s16(two) : 0;
  uint32_t first, second;
  __asm("sxtb16 %0, %1" : "=r"(first) : "r"(word));
  sums[0] = nn_smlad_s16(first, x, sums[0]);
  if (pixels > 1) sums[1] = nn_smlad_s16(first, y, sums[1]);
  __asm("sxtb16 %0, %1, ror #8" : "=r"(second) : "r"(word));
  sums[2] = nn_smlad_s16(second, x, sums[2]);
  if (pixels > 1) sums[3] = nn_smlad_s16(second, y, sums[3]);
#else
  const int32_t a = w[0], b = w[1], c = w[2], d = w[3];
  sums[0] += a * one[0] + c * one[1];
  sums[2] += b * one[0] + d * one[1];
  if (pixels > 1) {
    sums[1] += a * two[0] + c * two[1];
    sums[3] += b * two[0] + d * two[1];
  }
#endif
}

/* Four weights of one channel, in the order 0, 2, 1, 3. */
NN_ALWAYS_INLINE void nn_four_s16(const int8_t *w, const int16_t *one, const int16_t *two, int pixels,
                           int32_t *sums) {
#if defined(__GNUC__) && defined(__ARM_FEATURE_DSP)
  const uint32_t word = nn_word_s16(w);
  uint32_t front, back;
  __asm("sxtb16 %0, %1" : "=r"(front) : "r"(word));
  __asm("sxtb16 %0, %1, ror #8" : "=r"(back) : "r"(word));
  sums[0] = nn_smlad_s16(back, nn_word_s16(one + 2),
                         nn_smlad_s16(front, nn_word_s16(one), sums[0]));
  if (pixels > 1)
    sums[1] = nn_smlad_s16(back, nn_word_s16(two + 2),
                           nn_smlad_s16(front, nn_word_s16(two), sums[1]));
#else
  const int32_t a = w[0], b = w[2], c = w[1], d = w[3];
  sums[0] += a * one[0] + b * one[1] + c * one[2] + d * one[3];
  if (pixels > 1) sums[1] += a * two[0] + b * two[1] + c * two[2] + d * two[3];
#endif
}
