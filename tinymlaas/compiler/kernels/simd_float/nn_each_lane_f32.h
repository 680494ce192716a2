/* The float operations that treat each lane by itself, and so suit vectors of any width. */
#include "nn_vector.h"
#include "nn_functions_f32.h"
#if defined(VEC_LANES)
typedef uint32_t vec_u32 __attribute__((vector_size(4 * VEC_LANES)));

VEC_INLINE vec_f32 vec_select(vec_u32 mask, vec_f32 then, vec_f32 otherwise) {
  return (vec_f32)((mask & (vec_u32)then) | (~mask & (vec_u32)otherwise));
}
VEC_INLINE vec_f32 vec_where_negative(vec_f32 x, vec_f32 then, vec_f32 otherwise) {
  return vec_select((vec_u32)(x < vec_all_f32(0.0f)), then, otherwise);
}
/* The compiler cannot fuse such a product with a later sum, so it is rounded as in the model. */
#define vec_rounded vec_in_register
/* A NaN in either operand passes. */
VEC_INLINE vec_f32 vec_larger(vec_f32 a, vec_f32 b) { return (vec_f32)((vec_u32)vec_at_least(a, b) | (vec_u32)(b != b)); }
VEC_INLINE vec_f32 vec_smaller(vec_f32 a, vec_f32 b) { return (vec_f32)((vec_u32)vec_at_most(a, b) | (vec_u32)(b != b)); }
VEC_INLINE vec_f32 vec_within(vec_f32 x, float low, float high) {
  return vec_at_most(vec_at_least(x, vec_all_f32(low)), vec_all_f32(high));
}
VEC_INLINE vec_f32 vec_abs(vec_f32 x) { return (vec_f32)((vec_u32)x & 0x7FFFFFFFu); }
VEC_INLINE vec_f32 vec_sqrt(vec_f32 x) {
  NN_UNROLL for (int lane = 0; lane < VEC_LANES; lane++) x[lane] = sqrtf(x[lane]);
  return x;
}

/* As in nn_pairwise.h, in each lane. */
VEC_INLINE void vec_pairwise_add(vec_f32 *partial, uint32_t blocks, vec_f32 block) {
  for (; blocks & 1u; blocks >>= 1) block += *partial++;
  *partial = block;
}
VEC_INLINE vec_f32 vec_pairwise_total(const vec_f32 *partial, uint32_t blocks) {
  vec_f32 total = vec_all_f32(0.0f);
  for (; blocks; blocks >>= 1, partial++) {
    if (blocks & 1u) total += *partial;
  }
  return total;
}

/* e^x = (1 + the result) * 2^`exponent`, for |x| up to 104. */
VEC_INLINE vec_f32 vec_exp_parts(vec_f32 x, vec_i32 *exponent) {
  /* Beside 1.5 * 2^23 a float has no fraction, and its bits count whole numbers. */
  *exponent = (vec_i32)((vec_u32)(x * NN_LOG2_E + 12582912.0f) - 0x4B400000u);
  const vec_f32 n = vec_to_f32(*exponent);
  const vec_f32 r = x - n * NN_LN2_HIGH + n * NN_LN2_EXCESS, s = r * r;
  return r + s * (NN_EXP_2 + r * NN_EXP_3 + s * (NN_EXP_4 + r * NN_EXP_5 + s * NN_EXP_6));
}
VEC_INLINE vec_f32 vec_power_of_two(vec_i32 exponent) { return (vec_f32)(((vec_u32)exponent + 127u) << 23); }

VEC_INLINE vec_f32 vec_exp(vec_f32 x) {
  vec_i32 exponent;
  x = vec_exp_parts(vec_within(x, -104.0f, 89.0f), &exponent);
  const vec_f32 half = vec_power_of_two(exponent >> 1); /* the whole power may be no float */
  return (x * half + half) * vec_power_of_two(exponent - (exponent >> 1));
}
/* 2^(x * `factor`), in fewer steps. It is 0 or infinite if that exponent rounds to -127 or 128, and
   the exponent must not lie beyond these. Its error grows with the exponent, as that of x does. */
VEC_INLINE vec_f32 vec_quick_power(vec_f32 x, float factor) {
  const float offset = 12582912.0f + 127.0f;
  const vec_f32 whole = vec_in_register(x * factor + offset), n = vec_in_register(whole - offset);
  const vec_f32 r = x * factor - n, s = r * r;
  x = (1.0f + r * 0.693147004f) + s * ((0.240222424f + r * 0.0555073358f) + s * (0.00967151299f + r * 0.00132647273f));
  return x * (vec_f32)((vec_u32)whole << 23);
}
VEC_INLINE vec_f32 vec_exp_of_negative(vec_f32 x) { return vec_quick_power(vec_at_least(x, vec_all_f32(-88.0f)), NN_LOG2_E); }
VEC_INLINE vec_f32 vec_expm1(vec_f32 x) {
  vec_i32 exponent;
  x = vec_exp_parts(vec_within(x, -87.0f, 87.0f), &exponent);
  return x * vec_power_of_two(exponent) + (vec_power_of_two(exponent) - 1.0f);
}
/* Far below zero the power is infinite, so the result is exactly 0, also times a huge x. */
VEC_INLINE vec_f32 vec_logistic(vec_f32 x) { return 1.0f / (vec_quick_power(vec_within(x, -88.7f, 87.0f), -NN_LOG2_E) + 1.0f); }
VEC_INLINE vec_f32 vec_tanh(vec_f32 x) {
  x = vec_expm1(x + x);
  return x / (x + 2.0f);
}
VEC_INLINE vec_f32 vec_erf(vec_f32 x) {
  x = vec_within(x, -4.5f, 4.5f); /* there the fraction is above 1 */
  const vec_f32 s = x * x;
  const vec_f32 above = NN_ERF_P0 + s * (NN_ERF_P1 + s * (NN_ERF_P2 + s * (NN_ERF_P3 + s * (NN_ERF_P4 + s * NN_ERF_P5))));
  const vec_f32 below = 1.0f + s * (NN_ERF_Q1 + s * (NN_ERF_Q2 + s * (NN_ERF_Q3 + s * (NN_ERF_Q4 + s * NN_ERF_Q5))));
  return vec_within(x * above / below, -1.0f, 1.0f);
}
#endif
