/* The float operations of the vector kernels. It follows the header of an instruction set. */
#include "nn_vector.h"
#include "nn_each_lane_f32.h"
#include "nn_functions_f32.h"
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
#define one_expm1 nn_expm1
#define one_logistic nn_logistic
#define one_tanh nn_tanh
#define one_erf nn_erf
#define one_pairwise_add nn_pairwise_add
#define one_pairwise_total nn_pairwise_total

#if defined(VEC_LANES)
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

/* Each lane gets the sum, maximum or minimum of all lanes. */
VEC_INLINE vec_f32 vec_add_f32(vec_f32 a, vec_f32 b) { return a + b; }
VEC_INLINE vec_f32 vec_sum_of_lanes(vec_f32 x) { return VEC_JOIN_LANES(vec_add_f32, x); }
VEC_INLINE vec_f32 vec_largest(vec_f32 x) { return VEC_JOIN_LANES(vec_larger, x); }
VEC_INLINE vec_f32 vec_smallest(vec_f32 x) { return VEC_JOIN_LANES(vec_smaller, x); }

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
#endif
