/* What the float kernels share. A NaN passes through all of it. */
#include <math.h>
#include <stdint.h>
#include <string.h>
#include "nn_compiler.h"

NN_INLINE float nn_at_least(float value, float low) { return value < low ? low : value; }
NN_INLINE float nn_at_most(float value, float high) { return value > high ? high : value; }
NN_INLINE float nn_larger(float a, float b) { return a >= b || a != a ? a : b; }
NN_INLINE float nn_smaller(float a, float b) { return a <= b || a != a ? a : b; }

/* Without an FPU a comparison of floats is a call. */
NN_INLINE int nn_is_zero(float value) {
  const union { float number; uint32_t bits; } both = {value};
  return both.bits == 0;
}

#if defined(NN_MEMX)
/* avr-gcc 5 overwrites the other operand if it loads a float from __memx amid an expression. */
static __attribute__((noinline, unused)) float nn_far(const NN_FLASH float *at) { return *at; }
#else
#define nn_far(at) (*(at))
#endif

/* Rounds halves away from zero. Doubling is exact, and the rest needs only integers. */
NN_INLINE int32_t nn_round(float value) {
  value += value;
#if defined(__clang__) && defined(__GNUC__) && defined(__ARM_FEATURE_MVE) && defined(__ARM_FP)
  __asm("" : "+t"(value)); /* clang 14 merges this into a vector's VCVT, with a wrong operand */
#endif
  const int32_t twice = (int32_t)value;
  return (twice + 1 + (twice >> 31)) >> 1;
}
