/* nn_functions_f32.h for four floats at a time. Helium cannot divide, so results differ slightly. */
#include "nn_functions_f32.h"

#if defined(__ARM_FEATURE_MVE) && (__ARM_FEATURE_MVE & 2) && !defined(NN_PLAIN_VECTORS)
#define NN_HELIUM_F32 1
#  include <arm_mve.h>

/* A NaN becomes the upper limit; see nn_unless_nan4. */
NN_ALWAYS_INLINE float32x4_t nn_within4(float32x4_t x, float limit) {
  return vmaxnmq_f32(vminnmq_f32(x, vdupq_n_f32(limit)), vdupq_n_f32(-limit));
}

NN_ALWAYS_INLINE float32x4_t nn_unless_nan4(float32x4_t x, float32x4_t result) {
  return vpselq_f32(result, x, vcmpeqq_f32(x, x));
}

/* Of positive numbers: the bits give a first guess, and each of Newton's steps squares its error. */
NN_ALWAYS_INLINE float32x4_t nn_quotient4(float32x4_t above, float32x4_t below) {
  float32x4_t y = vreinterpretq_f32_s32(vsubq_s32(vdupq_n_s32(0x7EF311C7), vreinterpretq_s32_f32(below)));
  const float32x4_t minus = vnegq_f32(below);
  y = vmulq_f32(y, vfmasq_n_f32(y, minus, 2.0f));
  y = vmulq_f32(y, vfmasq_n_f32(y, minus, 2.0f));
  const float32x4_t near = vmulq_f32(above, y);
  return vfmaq_f32(near, vfmaq_f32(above, near, minus), y);
}

/* e^x + `more`, for |x| up to 80. */
NN_ALWAYS_INLINE float32x4_t nn_exp_plus4(float32x4_t x, float more) {
  const int32x4_t whole = vcvtnq_s32_f32(vmulq_n_f32(x, NN_LOG2_E));
  const float32x4_t n = vcvtq_f32_s32(whole);
  const float32x4_t r = vfmaq_n_f32(vfmaq_n_f32(x, n, -NN_LN2_HIGH), n, NN_LN2_EXCESS);
  const float32x4_t power = vreinterpretq_f32_s32(vshlq_n_s32(vaddq_n_s32(whole, 127), 23));
  float32x4_t sum = vfmasq_n_f32(vdupq_n_f32(NN_EXP_6), r, NN_EXP_5);
  sum = vfmasq_n_f32(vfmasq_n_f32(vfmasq_n_f32(sum, r, NN_EXP_4), r, NN_EXP_3), r, NN_EXP_2);
  return vfmaq_f32(vaddq_n_f32(power, more), vmulq_f32(vfmasq_n_f32(sum, r, 1.0f), r), power);
}

/* e^x for any x up to 0. From -88 down, the power of two has the bits of 0. */
NN_ALWAYS_INLINE float32x4_t nn_exp_negative4(float32x4_t x) {
  return nn_unless_nan4(x, nn_exp_plus4(vmaxnmq_f32(x, vdupq_n_f32(-88.0f)), 0.0f));
}

NN_ALWAYS_INLINE float nn_add_lanes(float32x4_t x) {
  float lanes[4];
  NN_BARRIER(); /* gcc 12 sees only the first lane of a vector's load or store */
  vstrwq_f32(lanes, x);
  NN_BARRIER();
  return (lanes[0] + lanes[1]) + (lanes[2] + lanes[3]);
}

NN_ALWAYS_INLINE float32x4_t nn_logistic4(float32x4_t x) {
  const float32x4_t below = nn_exp_plus4(nn_within4(vnegq_f32(x), 80.0f), 1.0f);
  return nn_unless_nan4(x, nn_quotient4(vdupq_n_f32(1.0f), below));
}

NN_ALWAYS_INLINE float32x4_t nn_tanh4(float32x4_t x) {
  const float32x4_t above = nn_exp_plus4(nn_within4(vaddq_f32(x, x), 20.0f), -1.0f);
  return nn_unless_nan4(x, nn_quotient4(above, vaddq_n_f32(above, 2.0f)));
}

NN_ALWAYS_INLINE float32x4_t nn_erf4(float32x4_t x) {
  const float32x4_t s = vmulq_f32(x, x);
  float32x4_t above = vfmasq_n_f32(vfmasq_n_f32(vdupq_n_f32(NN_ERF_P5), s, NN_ERF_P4), s, NN_ERF_P3);
  float32x4_t below = vfmasq_n_f32(vfmasq_n_f32(vdupq_n_f32(NN_ERF_Q5), s, NN_ERF_Q4), s, NN_ERF_Q3);
  above = vfmasq_n_f32(vfmasq_n_f32(vfmasq_n_f32(above, s, NN_ERF_P2), s, NN_ERF_P1), s, NN_ERF_P0);
  below = vfmasq_n_f32(vfmasq_n_f32(vfmasq_n_f32(below, s, NN_ERF_Q2), s, NN_ERF_Q1), s, 1.0f);
  const float32x4_t near = nn_quotient4(vmulq_f32(above, x), below);
  /* From 3 on, the quotient may be rounded to more than 1. */
  const float32x4_t bounded = nn_within4(vpselq_f32(x, near, vcmpgtq_n_f32(s, 3.92f * 3.92f)), 1.0f);
  return vpselq_f32(bounded, near, vcmpgtq_n_f32(s, 9.0f));
}
#endif
