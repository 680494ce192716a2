/* From samples to logarithms of energies, in integers. Factors have 15 fraction bits, logarithms 14. */
#include <stdint.h>
#include "nn_bits.h"

typedef struct { uint32_t mantissa; int32_t exponent; } nn_fixed_energy;

NN_ALWAYS_INLINE int32_t nn_fixed_times(int32_t value, int32_t factor) {
#if (defined(__thumb__) && !defined(__thumb2__)) || defined(__AVR__) || defined(__MSP430__)
  return (value >> 16) * factor * 2 + (((value & 0xFFFF) * factor) >> 15); /* no long product here */
#else
  return (int32_t)(((int64_t)value * factor) >> 15);
#endif
}

NN_ALWAYS_INLINE int32_t nn_fixed_sample(int32_t now) { return now * 32768; }
NN_ALWAYS_INLINE int32_t nn_fixed_centred(int32_t difference) { return difference * 128; }
NN_ALWAYS_INLINE uint32_t nn_fixed_size(int32_t value) { return (uint32_t)(value < 0 ? -value : value); }

/* Makes the sum of magnitudes, which no bin exceeds, just fit 29 bits. Returns the unit's exponent. */
NN_INLINE int32_t nn_fixed_scale(int32_t *frame, int32_t count) {
  uint32_t bound = (uint32_t)count;
  for (int32_t i = 0; i < count; i++) bound += nn_fixed_size(frame[i]) >> 12;
  const int32_t shift = nn_bit_length(bound) - 17;
  if (shift > 0)
    for (int32_t i = 0; i < count; i++) frame[i] >>= shift;
  else
    for (int32_t i = 0; i < count; i++) frame[i] *= INT32_C(1) << -shift;
  return shift - 15;
}

NN_INLINE nn_fixed_energy nn_fixed_power(const int32_t *bin, int32_t exponent) {
  uint32_t real = nn_fixed_size(bin[0]), imaginary = nn_fixed_size(bin[1]);
  const int32_t shift = nn_bit_length(real | imaginary) - 15;
  if (shift > 0) real >>= shift, imaginary >>= shift;
  else real <<= -shift, imaginary <<= -shift;
  const uint32_t square = real * real + imaginary * imaginary;
  return (nn_fixed_energy){square, square ? 2 * (exponent + shift) : -256};
}

NN_INLINE nn_fixed_energy nn_fixed_magnitude(const int32_t *bin, int32_t exponent) {
  const nn_fixed_energy power = nn_fixed_power(bin, exponent);
  if (!power.mantissa) return power;
  return (nn_fixed_energy){nn_root32(power.mantissa) << 15, power.exponent / 2 - 15};
}

NN_ALWAYS_INLINE nn_fixed_energy nn_fixed_weighted(nn_fixed_energy energy, int32_t factor) {
  return (nn_fixed_energy){(uint32_t)nn_fixed_times((int32_t)energy.mantissa, factor), energy.exponent};
}

NN_ALWAYS_INLINE nn_fixed_energy nn_fixed_add(nn_fixed_energy one, nn_fixed_energy other) {
  const int32_t apart = one.exponent - other.exponent;
  if (apart >= 0) one.mantissa += other.mantissa >> (apart < 31 ? apart : 31);
  else one.mantissa = other.mantissa + (one.mantissa >> (apart > -31 ? -apart : 31)), one.exponent = other.exponent;
  if (one.mantissa >> 31) one.mantissa >>= 1, one.exponent++;
  return one;
}

#if defined(NN_MEMX) /* avr-gcc 5 may overwrite an operand if it loads from __memx amid an expression */
static __attribute__((noinline, unused)) int16_t nn_far_s16(const NN_FLASH int16_t *at) { return *at; }
#else
#define nn_far_s16(at) (*(at))
#endif

/* Interpolates between log2(1 + i / 32). */
NN_INLINE int32_t nn_fixed_log2(nn_fixed_energy energy) {
  static const NN_FLASH int16_t logs[33] = {
      0, 727, 1433, 2118, 2784, 3432, 4062, 4676, 5274, 5858, 6428, 6984, 7527, 8059, 8578, 9086,
      9584, 10071, 10549, 11017, 11476, 11926, 12368, 12802, 13228, 13646, 14057, 14461, 14858,
      15249, 15634, 16012, 16384};
  if (!energy.mantissa) return -256 * INT32_C(16384);
  const int32_t length = nn_bit_length(energy.mantissa);
  const uint32_t top = energy.mantissa << (31 - length);
  const NN_FLASH int16_t *const at = logs + (top >> 25 & 31);
  return (energy.exponent + length - 1) * 16384 + nn_far_s16(&at[0]) +
         (((nn_far_s16(&at[1]) - nn_far_s16(&at[0])) * (int32_t)(top >> 10 & 0x7FFF)) >> 15);
}
