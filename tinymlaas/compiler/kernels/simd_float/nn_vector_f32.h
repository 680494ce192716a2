/* The float operations of the vector kernels. It follows the header of an instruction set. */
#include "nn_vector.h"
#include "nn_rare_functions_f32.h"
#include "nn_pairwise.h"

NN_INLINE float one_where_negative(float x, float then, float otherwise) { return x < 0.0f ? then : otherwise; }
NN_INLINE float one_rounded(float x) { volatile float kept = x; return kept; }
NN_INLINE float one_sum_of_lanes(float x) { return x; }
NN_INLINE float one_largest(float x) { return x; }
NN_INLINE float one_smallest(float x) { return x; }
#define one_larger nn_larger
#define one_smaller nn_smaller
#define one_abs fabsf
#define one_sqrt sqrtf
#define one_exp nn_exp
#define one_exp_of_negative nn_exp
#define one_exp_less_one nn_exp_less_one
#define one_logistic nn_logistic
#define one_tanh nn_tanh
#define one_erf nn_erf
#define one_mish nn_mish_f32
#define one_pairwise_add nn_pairwise_add
#define one_pairwise_total nn_pairwise_total

#if defined(VEC_LANES)
typedef uint32_t vec_u32 __attribute__((vector_size(4 * VEC_LANES)));
#if defined(__clang__)
#define VEC_SHUFFLE(a, b, ...) __builtin_shufflevector(a, b, __VA_ARGS__)
#else
#define VEC_SHUFFLE(a, b, ...) __builtin_shuffle(a, b, (vec_u32){__VA_ARGS__})
#endif
#if VEC_LANES == 8
#define VEC_LANE_NUMBERS ((vec_i32){0, 1, 2, 3, 4, 5, 6, 7})
/* Combines all lanes of x by the function `join`, and leaves the result in each. */
#define VEC_JOIN_LANES(join, x) \
  (x = join(x, VEC_SHUFFLE(x, x, 4, 5, 6, 7, 0, 1, 2, 3)), x = join(x, VEC_SHUFFLE(x, x, 2, 3, 0, 1, 6, 7, 4, 5)), \
   join(x, VEC_SHUFFLE(x, x, 1, 0, 3, 2, 5, 4, 7, 6)))
/* Shuffles each four lanes alike. Indices from 4 on are those of b. */
#define VEC_SHUFFLE_QUADS(a, b, i, j, k, l) \
  VEC_SHUFFLE(a, b, i + (i & 4), j + (j & 4), k + (k & 4), l + (l & 4), i + (i & 4) + 4, j + (j & 4) + 4, k + (k & 4) + 4, l + (l & 4) + 4)
#else
#define VEC_LANE_NUMBERS ((vec_i32){0, 1, 2, 3})
#define VEC_JOIN_LANES(join, x) (x = join(x, VEC_SHUFFLE(x, x, 2, 3, 0, 1)), join(x, VEC_SHUFFLE(x, x, 1, 0, 3, 2)))
#define VEC_SHUFFLE_QUADS VEC_SHUFFLE
#endif

VEC_INLINE vec_f32 vec_select(vec_u32 mask, vec_f32 then, vec_f32 otherwise) {
  return (vec_f32)((mask & (vec_u32)then) | (~mask & (vec_u32)otherwise));
}
VEC_INLINE vec_f32 vec_where_negative(vec_f32 x, vec_f32 then, vec_f32 otherwise) {
  return vec_select((vec_u32)(x < vec_all_f32(0.0f)), then, otherwise);
}
/* The first `count` lanes of x, and `rest` in the others. */
VEC_INLINE vec_f32 vec_keep_first(vec_f32 x, ptrdiff_t count, vec_f32 rest) {
  return vec_select((vec_u32)(VEC_LANE_NUMBERS < vec_all_i32((int32_t)count)), x, rest);
}
/* These two take fewer floats than a vector has, and touch no memory behind them. */
VEC_INLINE vec_f32 vec_load_first(const float *at, ptrdiff_t count) {
#if VEC_LANES == 8
  return __builtin_ia32_maskloadps256((const vec_f32 *)(const void *)at, VEC_LANE_NUMBERS < vec_all_i32((int32_t)count));
#else
  return (vec_f32){at[0], count > 1 ? at[1] : 0.0f, count > 2 ? at[2] : 0.0f, 0.0f};
#endif
}
VEC_INLINE void vec_store_first(float *at, vec_f32 x, ptrdiff_t count) {
#if VEC_LANES == 8 /* a masked store is slow on AMD's processors */
  typedef float quad __attribute__((vector_size(16)));
  quad rest = __builtin_ia32_vextractf128_ps256(x, 0);
  if (count & 4) memcpy(at, &rest, 16), at += 4, rest = __builtin_ia32_vextractf128_ps256(x, 1);
#else
  const vec_f32 rest = x;
#endif
  if (count & 2) memcpy(at, &rest, 8);
  if (count & 1) at[count & 2] = count & 2 ? rest[2] : rest[0];
}
/* The compiler must have x in a register here. So it loads x only once, and turns no loop into memcpy. */
VEC_INLINE vec_f32 vec_in_register(vec_f32 x) {
#if defined(__x86_64__)
  __asm("" : "+x"(x));
#elif defined(__ARM_NEON)
  __asm("" : "+w"(x));
#else
  __asm("" : "+r"(x));
#endif
  return x;
}
/* Nor does it fuse a product with a later sum, so the product is rounded as in the model. */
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

/* Each lane gets the sum, maximum or minimum of all lanes. */
VEC_INLINE vec_f32 vec_add_f32(vec_f32 a, vec_f32 b) { return a + b; }
VEC_INLINE vec_f32 vec_sum_of_lanes(vec_f32 x) { return VEC_JOIN_LANES(vec_add_f32, x); }
VEC_INLINE vec_f32 vec_largest(vec_f32 x) { return VEC_JOIN_LANES(vec_larger, x); }
VEC_INLINE vec_f32 vec_smallest(vec_f32 x) { return VEC_JOIN_LANES(vec_smaller, x); }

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

/* Transposes the square whose rows are the vectors v[0] to v[VEC_LANES - 1]. */
VEC_INLINE void vec_transpose(vec_f32 *v) {
  NN_UNROLL for (int i = 0; i < VEC_LANES; i += 4) {
    const vec_f32 a = VEC_SHUFFLE_QUADS(v[i], v[i + 1], 0, 4, 1, 5), b = VEC_SHUFFLE_QUADS(v[i + 2], v[i + 3], 0, 4, 1, 5);
    const vec_f32 c = VEC_SHUFFLE_QUADS(v[i], v[i + 1], 2, 6, 3, 7), d = VEC_SHUFFLE_QUADS(v[i + 2], v[i + 3], 2, 6, 3, 7);
    v[i] = VEC_SHUFFLE_QUADS(a, b, 0, 1, 4, 5), v[i + 1] = VEC_SHUFFLE_QUADS(a, b, 2, 3, 6, 7);
    v[i + 2] = VEC_SHUFFLE_QUADS(c, d, 0, 1, 4, 5), v[i + 3] = VEC_SHUFFLE_QUADS(c, d, 2, 3, 6, 7);
  }
#if VEC_LANES == 8
  NN_UNROLL for (int i = 0; i < 4; i++) {
    const vec_f32 lower = VEC_SHUFFLE(v[i], v[i + 4], 0, 1, 2, 3, 8, 9, 10, 11);
    v[i + 4] = VEC_SHUFFLE(v[i], v[i + 4], 4, 5, 6, 7, 12, 13, 14, 15);
    v[i] = lower;
  }
#endif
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
