/* Functions of one float, within a few units of its last place, and faster than the C library's.
   The coefficients are fitted for the least largest relative error. */
#include "nn_functions_integer.h"

/* Cody and Waite's log 2 in two parts: HIGH - EXCESS. */
#define NN_LOG2_E 1.44269504f
#define NN_LN2_HIGH 0.693359375f
#define NN_LN2_EXCESS 2.12194440e-4f
/* e^r is 1 + r + NN_EXP_2 r^2 + ..., for |r| up to log(2) / 2. */
#define NN_EXP_2 0.49999997f
#define NN_EXP_3 0.166665435f
#define NN_EXP_4 0.0416672006f
#define NN_EXP_5 0.00836651865f
#define NN_EXP_6 0.00138825306f
/* erf(x) is x P(x^2) / Q(x^2), where Q begins with 1. */
#define NN_ERF_P0 1.12837915f
#define NN_ERF_P1 0.190407665f
#define NN_ERF_P2 0.0527488046f
#define NN_ERF_P3 0.0037656498f
#define NN_ERF_P4 0.000284880296f
#define NN_ERF_P5 2.05003528e-6f
#define NN_ERF_Q1 0.50207714f
#define NN_ERF_Q2 0.114109538f
#define NN_ERF_Q3 0.0149692815f
#define NN_ERF_Q4 0.00116253776f
#define NN_ERF_Q5 3.80910513e-5f

typedef union { float number; uint32_t bits; } nn_float_bits;

/* Whether |x| is above `limit`, or no number. Without an FPU this needs no call. */
NN_ALWAYS_INLINE int nn_beyond(float x, float limit) {
  const nn_float_bits a = {x}, b = {limit};
  return (a.bits & UINT32_C(0x7FFFFFFF)) > b.bits;
}

/* Returns `number` - `offset` for two floats between 2^23 and 2^24, in a way that even a compiler
   with -ffast-math cannot cancel against the addition of `offset`. */
NN_ALWAYS_INLINE float nn_whole(float number, float offset) {
#if defined(__GNUC__) && defined(__arm__) && defined(__ARM_FP)
  __asm("" : "+t"(number));
  number -= offset;
  __asm("" : "+t"(number));
  return number;
#else
  const nn_float_bits a = {number}, b = {offset};
  return (float)(int32_t)(a.bits - b.bits);
#endif
}

#if defined(__AVR__) /* its C library is written in assembly */
#define nn_exp expf
#define nn_tanh tanhf
NN_INLINE float nn_logistic(float x) { return 1.0f / (1.0f + expf(-x)); }
NN_INLINE float nn_expm1(float x) { return expf(x) - 1.0f; }
#elif !defined(NN_INTEGER_FUNCTIONS)
/* e^x = (1 + the result) * `power` for |x| up to 87, where `power` is one of two. */
NN_INLINE float nn_exp_parts(float x, float *power) {
  /* Beside 1.5 * 2^23 a float has no fraction, and its bits count whole numbers. */
  nn_float_bits whole = {x * NN_LOG2_E + 12582912.0f};
  const float n = (float)(int32_t)(whole.bits - UINT32_C(0x4B400000));
  const float r = x - n * NN_LN2_HIGH + n * NN_LN2_EXCESS;
  whole.bits = (whole.bits + 127) << 23;
  *power = whole.number;
  return r + r * r * (NN_EXP_2 + r * (NN_EXP_3 + r * (NN_EXP_4 + r * (NN_EXP_5 + r * NN_EXP_6))));
}

NN_INLINE float nn_exp(float x) {
  const int far = nn_beyond(x, 87.0f); /* then it is the square of a number that has no such limit */
  float power;
  if (far) x = nn_at_most(nn_at_least(0.5f * x, -87.0f), 87.0f);
  x = nn_exp_parts(x, &power);
  x = x * power + power;
  return far ? x * x : x;
}

NN_INLINE float nn_expm1(float x) {
  float power;
  if (nn_beyond(x, 87.0f)) x = nn_at_most(nn_at_least(x, -87.0f), 87.0f);
  x = nn_exp_parts(x, &power);
  return x * power + (power - 1.0f);
}

NN_INLINE float nn_logistic(float x) {
  float power;
  if (nn_beyond(x, 87.0f)) return x < 0.0f ? 0.0f : nn_at_most(x, 1.0f);
  x = nn_exp_parts(-x, &power);
  return 1.0f / (x * power + (power + 1.0f));
}

NN_INLINE float nn_tanh(float x) {
  x = nn_expm1(x + x);
  return x / (x + 2.0f);
}
#endif

NN_INLINE float nn_erf(float x) {
  if (!nn_beyond(x, 3.92f)) {
    const float s = x * x;
    const float above = NN_ERF_P0 + s * (NN_ERF_P1 + s * (NN_ERF_P2 + s * (NN_ERF_P3 + s * (NN_ERF_P4 + s * NN_ERF_P5))));
    const float below = 1.0f + s * (NN_ERF_Q1 + s * (NN_ERF_Q2 + s * (NN_ERF_Q3 + s * (NN_ERF_Q4 + s * NN_ERF_Q5))));
    x = x * above / below; /* which may be rounded to more than 1 */
  }
  return nn_beyond(x, 1.0f) ? nn_at_most(nn_at_least(x, -1.0f), 1.0f) : x;
}
