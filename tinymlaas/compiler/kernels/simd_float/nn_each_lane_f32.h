/* The float operations that treat each lane by itself, and so suit vectors of any width. */
#include "nn_vector.h"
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

/* The curves have the coefficients of nn_functions_f32.h.
   e^x = (1 + the result) * 2^`exponent`, for |x| up to 104. */
VEC_INLINE vec_f32 vec_exp_parts(vec_f32 x, vec_i32 *exponent) {
  /* Beside 1.5 * 2^23 a float has no fraction, and its bits count whole numbers. */
  *exponent = (vec_i32)((vec_u32)(x * 1.44269504f + 12582912.0f) - 0x4B400000u);
  const vec_f32 n = vec_to_f32(*exponent);
  const vec_f32 r = x - n * 0.693359375f + n * 2.12194440e-4f, s = r * r;
  return r + s * (0.49999997f + r * 0.166665435f + s * (0.0416672006f + r * 0.00836651865f + s * 0.00138825306f));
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
VEC_INLINE vec_f32 vec_exp_of_negative(vec_f32 x) { return vec_quick_power(vec_at_least(x, vec_all_f32(-88.0f)), 1.44269504f); }
VEC_INLINE vec_f32 vec_exp_less_one(vec_f32 x) {
  vec_i32 exponent;
  x = vec_exp_parts(vec_within(x, -87.0f, 87.0f), &exponent);
  return x * vec_power_of_two(exponent) + (vec_power_of_two(exponent) - 1.0f);
}
/* Far below zero the power is infinite, so the result is exactly 0, also times a huge x. */
VEC_INLINE vec_f32 vec_logistic(vec_f32 x) { return 1.0f / (vec_quick_power(vec_within(x, -88.7f, 87.0f), -1.44269504f) + 1.0f); }
VEC_INLINE vec_f32 vec_tanh(vec_f32 x) {
  x = vec_exp_less_one(x + x);
  return x / (x + 2.0f);
}
VEC_INLINE vec_f32 vec_erf(vec_f32 x) {
  x = vec_within(x, -4.5f, 4.5f); /* there the fraction is above 1 */
  const vec_f32 s = x * x;
  const vec_f32 above = 1.12837915f + s * (0.190407665f + s * (0.0527488046f + s * (0.0037656498f + s * (0.000284880296f + s * 2.05003528e-6f))));
  const vec_f32 below = 1.0f + s * (0.50207714f + s * (0.114109538f + s * (0.0149692815f + s * (0.00116253776f + s * 3.80910513e-5f))));
  return vec_within(x * above / below, -1.0f, 1.0f);
}
VEC_INLINE vec_f32 vec_mish(vec_f32 x) {
  const vec_f32 e = vec_exp(vec_at_most(x, vec_all_f32(20.0f))), n = e * (e + 2.0f);
  return x * (n / (n + 2.0f));
}
#endif
