/* The transforms of Winograd's F(4x4, 3x3), with a channel in each lane. They interpolate at 0, a,
   -a, b, -b and infinity, for a = 1 / sqrt(2) and b = sqrt(2), which rounds less than 1 and 2 do.
   All constant divisors are in the transform of the outputs. They suit vectors of any width. */
#include "nn_winograd_check.h"
#if defined(VEC_LANES)
#define NN_POINT_A 0.707106781f
#define NN_POINT_B 1.41421356f
#if defined(_OPENMP)
#define NN_PART(share) (share)
#else
#define NN_PART(share) 0 /* one thread uses the same buffers again */
#endif

/* Distances count floats. The two last steps lead from one of the 36 points to the next. */
typedef struct {
  ptrdiff_t patches, patch_columns, plane_step, channels, depth, height, width, out_channels, panel;
  ptrdiff_t input_step, sum_step;
  float low, high;
} vec_winograd;

/* These two transform one line, whose results lie `step` apart. */
VEC_INLINE void vec_winograd_input_line(const float *from, ptrdiff_t from_step, float *to, ptrdiff_t step) {
  const vec_f32 d1 = vec_load_f32(from + from_step), d2 = vec_load_f32(from + 2 * from_step);
  const vec_f32 d3 = vec_load_f32(from + 3 * from_step), d4 = vec_load_f32(from + 4 * from_step);
  const vec_f32 even_a = d4 - 2.0f * d2, odd_a = d3 - 2.0f * d1, even_b = d4 - 0.5f * d2, odd_b = d3 - 0.5f * d1;
  const vec_f32 first = vec_load_f32(from) + d4 - 2.5f * d2, last = vec_load_f32(from + 5 * from_step) + d1 - 2.5f * d3;
  vec_store_f32(to, first);
  vec_store_f32(to + step, even_a + NN_POINT_A * odd_a);
  vec_store_f32(to + 2 * step, even_a - NN_POINT_A * odd_a);
  vec_store_f32(to + 3 * step, even_b + NN_POINT_B * odd_b);
  vec_store_f32(to + 4 * step, even_b - NN_POINT_B * odd_b);
  vec_store_f32(to + 5 * step, last);
}
VEC_INLINE void vec_winograd_output_line(const float *from, ptrdiff_t from_step, vec_f32 *to, ptrdiff_t step) {
  const vec_f32 m1 = vec_load_f32(from + from_step), m2 = vec_load_f32(from + 2 * from_step);
  const vec_f32 m3 = vec_load_f32(from + 3 * from_step), m4 = vec_load_f32(from + 4 * from_step);
  const vec_f32 even_a = m1 + m2, odd_a = m1 - m2, even_b = m3 + m4, odd_b = m3 - m4;
  /* The points a and -a are divided by -3 / 2, and b and -b by 6. */
  to[0] = vec_load_f32(from) - (2.0f / 3) * even_a + (1.0f / 6) * even_b;
  to[step] = (odd_b - 2.0f * odd_a) * (NN_POINT_B / 6);
  to[2 * step] = (even_b - even_a) * (1.0f / 3);
  to[3 * step] = vec_load_f32(from + 5 * from_step) + (2.0f * odd_b - odd_a) * (NN_POINT_B / 6);
}

/* Transforms `count` patches from `first` on, to [point][patch][channel]. The last patch of the
   image is repeated to fill a tile. */
NN_ONCE VEC_TARGET void vec_winograd_inputs(const vec_winograd *shape, const float *plane, float *to, ptrdiff_t first, ptrdiff_t count) {
  const vec_winograd g = *shape;
  ptrdiff_t row = first / g.patch_columns, column = first % g.patch_columns;
  for (ptrdiff_t patch = first; patch < first + count; patch++) {
    const float *const corner = plane + 4 * (row * g.plane_step + column * g.channels);
    for (ptrdiff_t c = 0; c < g.depth; c += VEC_LANES, to += VEC_LANES) {
      _Alignas(vec_f32) float half[6][6][VEC_LANES];
      for (ptrdiff_t i = 0; i < 6; i++) vec_winograd_input_line(corner + c + i * g.channels, g.plane_step, half[0][i], 6 * VEC_LANES);
      for (ptrdiff_t i = 0; i < 6; i++) vec_winograd_input_line(half[i][0], VEC_LANES, to + 6 * i * g.input_step, g.input_step);
    }
    if (patch + 1 < g.patches && ++column == g.patch_columns) column = 0, row++;
  }
}

/* Transforms one vector of filters to the six points of a row, which lie `step` apart. `g` has its
   three columns, each of which is transformed already. */
VEC_INLINE void vec_winograd_filter_line(const vec_f32 *g, float *to, ptrdiff_t step) {
  const vec_f32 even_a = g[0] + 0.5f * g[2], even_b = g[0] + 2.0f * g[2];
  vec_store_f32(to, g[0]);
  vec_store_f32(to + step, even_a + NN_POINT_A * g[1]);
  vec_store_f32(to + 2 * step, even_a - NN_POINT_A * g[1]);
  vec_store_f32(to + 3 * step, even_b + NN_POINT_B * g[1]);
  vec_store_f32(to + 4 * step, even_b - NN_POINT_B * g[1]);
  vec_store_f32(to + 5 * step, g[2]);
}

/* Transforms the products of `count` patches with the panel from `channel` on to their outputs. */
NN_ONCE VEC_TARGET void vec_winograd_outputs(const vec_winograd *shape, const float *sums, const float *bias,
    const float *residual, float *y, ptrdiff_t first, ptrdiff_t count, ptrdiff_t channel) {
  const vec_winograd g = *shape;
  const vec_f32 low = vec_all_f32(g.low), high = vec_all_f32(g.high);
  const ptrdiff_t last_channel = channel + g.panel < g.out_channels ? channel + g.panel : g.out_channels;
  ptrdiff_t top = first / g.patch_columns * 4, left = first % g.patch_columns * 4;
  for (; count > 0 && top < g.height; count--, sums += g.panel) {
    const ptrdiff_t rows = g.height - top < 4 ? g.height - top : 4, columns = g.width - left < 4 ? g.width - left : 4;
    for (ptrdiff_t c = channel; c < last_channel; c += VEC_LANES) {
      const ptrdiff_t floats = last_channel - c;
      const vec_f32 offset = floats < VEC_LANES ? vec_load_first(bias + c, floats) : vec_load_f32(bias + c);
      vec_f32 half[4][6];
      for (ptrdiff_t i = 0; i < 6; i++) vec_winograd_output_line(sums + (c - channel) + i * g.sum_step, 6 * g.sum_step, &half[0][i], 6);
      for (ptrdiff_t i = 0; i < rows; i++) {
        const ptrdiff_t start = ((top + i) * g.width + left) * g.out_channels + c;
        vec_f32 line[4];
        vec_winograd_output_line((const float *)half[i], VEC_LANES, line, 1);
        NN_UNROLL for (ptrdiff_t j = 0; j < 4; j++) {
          const ptrdiff_t at = start + j * g.out_channels;
          if (j == columns) break;
          vec_f32 value = line[j] + offset;
          if (residual) value += floats < VEC_LANES ? vec_load_first(residual + at, floats) : vec_load_f32(residual + at);
          value = vec_at_most(vec_at_least(value, low), high);
          if (floats < VEC_LANES) vec_store_first(y + at, value, floats);
          else vec_store_f32(y + at, value);
        }
      }
    }
    if ((left += 4) >= g.width) left = 0, top += 4;
  }
}
#endif
