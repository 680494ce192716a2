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

/* A ReLU and a maximum, on the bits of floats. As unsigned integers, floats from zero on keep their
   order, and every NaN is above them. That is faster than comparing floats on any core. */
#define NN_LAST_NEGATIVE (-INT32_C(0x800000)) /* as signed integers, -0 to -infinity are at most this */

NN_INLINE uint32_t nn_positive_bits(float value) {
  union { float number; int32_t bits; } both = {value};
#if defined(__GNUC__) && defined(__thumb2__) /* gcc would branch */
  __asm("cmp %0, %1\n"
        "it le\n"
        "movle %0, #0" : "+l"(both.bits) : "l"(NN_LAST_NEGATIVE) : "cc");
  return (uint32_t)both.bits;
#else
  return both.bits <= NN_LAST_NEGATIVE ? 0 : (uint32_t)both.bits;
#endif
}

NN_INLINE uint32_t nn_larger_bits(uint32_t largest, float value) {
#if defined(__GNUC__) && defined(__thumb2__)
  const union { float number; uint32_t bits; } both = {value};
  /* If the first comparison finds a negative number, it also says "not higher". */
  __asm("cmp %1, %2\n"
        "it gt\n"
        "cmpgt %1, %0\n"
        "it hi\n"
        "movhi %0, %1" : "+l"(largest) : "l"(both.bits), "l"(NN_LAST_NEGATIVE) : "cc");
  return largest;
#else
  const uint32_t bits = nn_positive_bits(value);
  return bits > largest ? bits : largest;
#endif
}

NN_INLINE float nn_of_bits(uint32_t bits) {
  const union { uint32_t bits; float number; } both = {bits};
  return both.number;
}

/* For a maximum of floats without an FPU: -infinity has the rank 0, and every NaN ranks highest. */
NN_INLINE uint32_t nn_flip_negative(uint32_t bits) { return bits ^ (0u - (bits >> 31)) >> 1; }
NN_INLINE uint32_t nn_larger_rank(uint32_t largest, float value) {
  const union { float number; uint32_t bits; } both = {value};
  const uint32_t rank = nn_flip_negative(both.bits) - UINT32_C(0x807FFFFF);
  return rank > largest ? rank : largest;
}
NN_INLINE float nn_of_rank(uint32_t rank) { return nn_of_bits(nn_flip_negative(rank + UINT32_C(0x807FFFFF))); }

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
