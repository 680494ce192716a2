/* The steps around a float FFT with Helium. Each lane computes what plain C does, in its order.
   Plain C takes the numbers that fill no vector, or all of them in a build without Helium.
   gcc 12 takes a vector's load or store for that of its first lane, and may move the accesses of
   other lanes across it. So a barrier stands wherever plain C and vectors share numbers. */
#include "nn_fft_mve.h"

#ifdef NN_FFT_MVE
/* sqrtf, rounded correctly, of 0 or of numbers from 1e-30 on. */
NN_ALWAYS_INLINE float32x4_t nn_mel_root4(float32x4_t x) {
  /* The bits give a reciprocal root. Newton's second step aims a little low. */
  const uint32x4_t guess = vhsubq_u32(vdupq_n_u32(0xBE6EB50Cu), vreinterpretq_u32_f32(x));
  const float32x4_t minus_half = vmulq_n_f32(x, -0.5f);
  float32x4_t y = vreinterpretq_f32_u32(guess);
  y = vmulq_f32(y, vfmasq_n_f32(vmulq_f32(minus_half, y), y, 1.5f));
  y = vmulq_f32(y, vfmasq_n_f32(vmulq_f32(minus_half, y), y, 1.499999f));
  float32x4_t root = vmulq_f32(x, y);
  root = vfmaq_f32(root, vfmsq_f32(x, root, root), vmulq_n_f32(y, 0.5f));
  /* Tuckerman's test: the next float is nearer if its product with this one is below x. */
  const uint32x4_t bits = vreinterpretq_u32_f32(root);
  const float32x4_t next = vreinterpretq_f32_u32(vaddq_n_u32(bits, 1));
  const uint32x4_t excess = vreinterpretq_u32_f32(vfmaq_f32(vnegq_f32(x), root, next));
  return vreinterpretq_f32_u32(vaddq_u32(bits, vshrq_n_u32(excess, 31)));
}

/* As nn_float_log2. Helium cannot divide, so the FPU does. */
NN_ALWAYS_INLINE float32x4_t nn_mel_log4(float32x4_t energy) {
  const int32x4_t bits = vreinterpretq_s32_f32(energy);
  const int32x4_t whole = vshrq_n_s32(vsubq_n_s32(bits, 0x3F3504F3), 23);
  const float32x4_t rest = vreinterpretq_f32_s32(vsubq_s32(bits, vshlq_n_s32(whole, 23)));
  float above[4], below[4];
  NN_BARRIER();
  vstrwq_f32(above, vsubq_n_f32(rest, 1.0f));
  vstrwq_f32(below, vaddq_n_f32(rest, 1.0f));
  NN_BARRIER();
  NN_UNROLL_4
  for (int32_t i = 0; i < 4; i++) above[i] /= below[i];
  NN_BARRIER();
  const float32x4_t z = vldrwq_f32(above), square = vmulq_f32(z, z);
  float32x4_t sum = vaddq_n_f32(vmulq_n_f32(square, 0.412198573f), 0.577078044f);
  sum = vaddq_n_f32(vmulq_f32(sum, square), 0.961796701f);
  sum = vaddq_n_f32(vmulq_f32(sum, square), 2.88539004f);
  return vaddq_f32(vcvtq_f32_s32(whole), vmulq_f32(z, sum));
}
#endif

/* Converts samples to floats, with a pre-emphasis unless it is 0, and a window unless it is null. */
NN_ALWAYS_INLINE void nn_mel_read(const int16_t *frame, float *x, int32_t count, float emphasis,
                                  const float *window) {
  int32_t i = 0;
#ifdef NN_FFT_MVE
  for (; i < count - 3; i += 4) {
    float32x4_t y = nn_fft_now(vcvtq_f32_s32(vldrhq_s32(frame + i)));
    if (emphasis > 0.0f)
      y = vsubq_f32(y, vmulq_n_f32(vcvtq_f32_s32(vldrhq_s32(frame + i - 1)), emphasis));
    vstrwq_f32(x + i, window ? vmulq_f32(y, vldrwq_f32(window + i)) : y);
  }
#endif
  for (; i < count; i++) {
    float y = (float)frame[i];
    if (emphasis > 0.0f) y -= emphasis * (float)frame[i - 1];
    x[i] = window ? y * window[i] : y;
  }
  NN_BARRIER();
}

/* x = (x - mean) * factor */
NN_ALWAYS_INLINE void nn_mel_normalise(float *x, int32_t count, float mean, float factor) {
  int32_t i = 0;
#ifdef NN_FFT_MVE
  for (; i < count - 3; i += 4)
    vstrwq_f32(x + i, vmulq_n_f32(vsubq_n_f32(vldrwq_f32(x + i), mean), factor));
#endif
  for (; i < count; i++) x[i] = (x[i] - mean) * factor;
  NN_BARRIER();
}

/* Applies Kaldi's pre-emphasis within a frame, unless it is 0, and then the window. */
NN_ALWAYS_INLINE void nn_mel_window(float *x, int32_t count, float emphasis, const float *window) {
#ifdef NN_FFT_MVE
  for (; count > 4; count -= 4) {
    float32x4_t y = vldrwq_f32(x + count - 4);
    if (emphasis > 0.0f) y = vsubq_f32(y, vmulq_n_f32(vldrwq_f32(x + count - 5), emphasis));
    vstrwq_f32(x + count - 4, vmulq_f32(y, vldrwq_f32(window + count - 4)));
    NN_BARRIER();
  }
#endif
  for (int32_t i = count - 1; i >= 0; i--) x[i] = (x[i] - x[i ? i - 1 : 0] * emphasis) * window[i];
}

/* The magnitudes of complex numbers, to the `power` 1 or 2. */
NN_ALWAYS_INLINE void nn_mel_energies(const float *bins, float *to, int32_t count, int32_t power) {
#ifdef NN_FFT_MVE
  for (; count >= 4; count -= 4, bins += 8, to += 4) {
    const float32x4x2_t x = vld2q_f32(bins);
    const float32x4_t y = vaddq_f32(vmulq_f32(x.val[0], x.val[0]), vmulq_f32(x.val[1], x.val[1]));
    vstrwq_f32(to, power == 2 ? y : nn_mel_root4(y));
  }
#endif
  for (; count > 0; count--, bins += 2)
    *to++ = power == 2 ? nn_float_power(bins, 0) : nn_float_magnitude(bins, 0);
}

/* A run has the first bins of four filters, and their one length. Their weights are interleaved. */
NN_ALWAYS_INLINE void nn_mel_filter(const float *energies, float *to, int32_t bands, float offset,
                                    const float *weight, const uint16_t *run) {
  for (; bands > 0; bands -= 4, to += 4, run += 5) {
#ifdef NN_FFT_MVE
    const uint32x4_t starts = vldrhq_u32(run);
    float32x4_t sum = vdupq_n_f32(offset);
    for (int32_t i = 0; i < run[4]; i++, weight += 4) {
      const float32x4_t x = vldrwq_gather_shifted_offset_f32(energies + i, starts);
      sum = vaddq_f32(sum, vmulq_f32(x, vldrwq_f32(weight)));
    }
    vstrwq_p_f32(to, sum, vctp32q((uint32_t)bands));
    NN_BARRIER();
#else
    for (int32_t b = 0; b < 4 && b < bands; b++) {
      to[b] = offset;
      for (int32_t i = 0; i < run[4]; i++) to[b] += energies[run[b] + i] * weight[4 * i + b];
    }
    weight += 4 * run[4];
#endif
  }
}

/* log2(from + offset) + gain, but at least `least`. */
NN_ALWAYS_INLINE void nn_mel_logs(const float *from, float *to, int32_t count, float offset,
                                  float gain, float least) {
#ifdef NN_FFT_MVE
  for (; count >= 4; count -= 4, from += 4, to += 4) {
    const float32x4_t level = vaddq_n_f32(nn_mel_log4(vaddq_n_f32(vldrwq_f32(from), offset)), gain);
    vstrwq_f32(to, vmaxnmq_f32(level, vdupq_n_f32(least)));
  }
#endif
  for (; count > 0; count--) {
    const float level = nn_float_log2(*from++ + offset) + gain;
    *to++ = level < least ? least : level;
  }
  NN_BARRIER();
}

/* The products of x with four interleaved rows. */
NN_ALWAYS_INLINE void nn_mel_dot4(const float *x, const float *rows, int32_t count, float *sums) {
#ifdef NN_FFT_MVE
  float32x4_t sum = vdupq_n_f32(0.0f);
  for (int32_t i = 0; i < count; i++, rows += 4)
    sum = vaddq_f32(sum, vmulq_n_f32(vldrwq_f32(rows), x[i]));
  NN_BARRIER();
  vstrwq_f32(sums, sum);
  NN_BARRIER();
#else
  for (int32_t k = 0; k < 4; k++) {
    sums[k] = 0.0f;
    for (int32_t i = 0; i < count; i++) sums[k] += x[i] * rows[4 * i + k];
  }
#endif
}
