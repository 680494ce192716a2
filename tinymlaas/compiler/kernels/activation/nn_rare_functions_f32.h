/* Functions of one float that the C libraries of small cores lack, or would compute in double. */
#include "nn_functions_f32.h"

/* From 2^23 on, every float is a whole number. */
NN_INLINE float nn_floor_f32(float x) {
  if (nn_beyond(x, 8388608.0f)) return x;
  const float whole = (float)(int32_t)x;
  return whole > x ? whole - 1.0f : whole < x ? whole : x; /* -0 keeps its sign */
}

NN_INLINE float nn_ceil_f32(float x) { return -nn_floor_f32(-x); }

/* Rounds halves to the even neighbour. */
NN_INLINE float nn_round_f32(float x) {
  if (nn_beyond(x, 8388608.0f) || x == 0.0f) return x;
  const float size = x < 0.0f ? -x : x;
  int32_t whole = (int32_t)size;
  const float rest = size - (float)whole;
  if (rest > 0.5f || (rest == 0.5f && (whole & 1))) whole++;
  return x < 0.0f ? -(float)whole : (float)whole;
}

/* log(1 + x). Near 0 it is the series of 2 atanh(x / (2 + x)), since 1 + x would lose digits. */
NN_INLINE float nn_log1p_f32(float x) {
  if (nn_beyond(x, 0.5f)) return logf(1.0f + x);
  const float z = x / (2.0f + x), s = z * z;
  return (z + z) * (1.0f + s * (1.0f / 3 + s * (1.0f / 5 + s * (1.0f / 7 + s * (1.0f / 9 + s * (1.0f / 11 + s * (1.0f / 13)))))));
}

/* With this branch the compiler leaves out a part of nn_exp's own test, which saves up to 10%. */
NN_INLINE float nn_mish_f32(float x) {
  if (x > 20.0f) return x;
  const float e = nn_exp(x), n = e * (e + 2.0f);
  return x * (n / (n + 2.0f));
}

/* Beyond 4096, a float cannot tell x^2 + 1 or x^2 - 1 from x^2, which may overflow. */
NN_INLINE float nn_asinh_f32(float x) {
  const float size = x < 0.0f ? -x : x;
  const float result = nn_beyond(x, 4096.0f) ? logf(size) + 0.693147181f
                                             : nn_log1p_f32(size + x * x / (1.0f + sqrtf(1.0f + x * x)));
  return x < 0.0f ? -result : result;
}

NN_INLINE float nn_acosh_f32(float x) {
  if (x < 1.0f) return NAN;
  if (nn_beyond(x, 4096.0f)) return logf(x) + 0.693147181f;
  x -= 1.0f;
  return nn_log1p_f32(x + sqrtf(x * (x + 2.0f)));
}

NN_INLINE float nn_atanh_f32(float x) {
  if (nn_beyond(x, 1.0f)) return NAN;
  const float size = x < 0.0f ? -x : x, result = 0.5f * nn_log1p_f32((size + size) / (1.0f - size));
  return x < 0.0f ? -result : result;
}
