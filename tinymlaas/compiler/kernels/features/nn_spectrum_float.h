/* From samples to logarithms of energies, in float. Without -ffp-contract=off the last bits differ
   from those of tinymlaas.compute_features(). */
#include <math.h>
#include <stdint.h>
#include "nn_compiler.h"

typedef float nn_float_energy;

NN_ALWAYS_INLINE float nn_float_times(float value, float factor) { return value * factor; }
NN_ALWAYS_INLINE float nn_float_sample(int32_t now) { return (float)now; }
NN_ALWAYS_INLINE float nn_float_centred(int32_t difference) { return (float)difference * 0.00390625f; }
NN_ALWAYS_INLINE float nn_float_weighted(float energy, float factor) { return energy * factor; }
NN_ALWAYS_INLINE float nn_float_add(float one, float other) { return one + other; }

NN_ALWAYS_INLINE int32_t nn_float_scale(float *frame, int32_t count) {
  (void)frame, (void)count;
  return 0;
}

NN_ALWAYS_INLINE float nn_float_power(const float *bin, int32_t exponent) {
  (void)exponent;
  return bin[0] * bin[0] + bin[1] * bin[1];
}

#define nn_float_magnitude(bin, exponent) sqrtf(nn_float_power(bin, exponent))

/* The series of 2 artanh(z) / ln 2, for a mantissa between the roots of 1/2 and of 2. */
NN_INLINE float nn_float_log2(float energy) {
  union { float number; int32_t bits; } rest = {energy};
  const int32_t whole = (rest.bits - INT32_C(0x3F3504F3)) >> 23;
  rest.bits -= whole * (INT32_C(1) << 23);
  const float z = (rest.number - 1.0f) / (rest.number + 1.0f), square = z * z;
  return (float)whole + z * (((0.412198573f * square + 0.577078044f) * square + 0.961796701f) * square + 2.88539004f);
}
