/* nn_micro.h with Helium, bit for bit. A vector holds four complex numbers, or four bands. */
#include "nn_micro.h"
#include "nn_pass.h"

#if defined(__ARM_FEATURE_MVE) && !defined(NN_PLAIN_VECTORS)
#define NN_MICRO_MVE 1
#  include <arm_mve.h>

NN_ALWAYS_INLINE int16x8_t nn_micro_gather4(const int16_t *from, uint32x4_t places) {
  return vreinterpretq_s16_s32(vldrwq_gather_shifted_offset_s32((const int32_t *)from, places));
}

NN_ALWAYS_INLINE void nn_micro_scatter4(int16_t *to, uint32x4_t places, int16x8_t x) {
  vstrwq_scatter_shifted_offset_s32((int32_t *)to, places, vreinterpretq_s32_s16(x));
}

NN_ALWAYS_INLINE int16x8_t nn_micro_window8(int16x8_t x, int16x8_t window) {
  const int32x4_t even = vshrq_n_s32(vmullbq_int_s16(x, window), 12);
  return vshrntq_n_s32(vreinterpretq_s16_s32(even), vmulltq_int_s16(x, window), 12);
}

/* Complex multiplication by twiddle factors in Q15. These instructions would saturate, but no number
   in `x` has a magnitude of 2^15. */
NN_ALWAYS_INLINE int16x8_t nn_micro_cmul4(int16x8_t x, int16x8_t by) {
  return vqrdmladhxq_s16(vqrdmlsdhq_s16(x, x, by), x, by);
}

/* Takes the real parts from one vector, and the imaginary parts from the other. */
NN_ALWAYS_INLINE uint32x4_t nn_micro_energy4(int16x8_t r, int16x8_t i) {
  return vaddq_u32(vreinterpretq_u32_s32(vmullbq_int_s16(r, r)),
                   vreinterpretq_u32_s32(vmulltq_int_s16(i, i)));
}

NN_ALWAYS_INLINE uint32x4_t nn_micro_shift4(uint32x4_t x, uint32x4_t bits) {
  return vshlq_u32(x, vreinterpretq_s32_u32(bits));
}

/* The square roots of sums below 2^42, from their bits 0 to 31 and 12 to 43. */
NN_ALWAYS_INLINE uint32x4_t nn_micro_root4(uint32x4_t low, uint32x4_t high) {
  const mve_pred16_t wide = vcmphiq_n_u32(high, 0xFFFFF);
  uint32x4_t top = vpselq_u32(high, low, wide);
  const uint32x4_t raised = vshrq_n_u32(vclzq_u32(top), 1);
  top = nn_micro_shift4(top, vaddq_u32(raised, raised));
  /* y is 1 / sqrt(x) in Q30, where x is `top` / 2^32 and lies from 1/4 to 1. It begins as the line
     2.133 - 1.219 x: 2290000000 is 2.133 in Q30, and 19968 is 1.219 in Q14. Three of Newton's steps
     follow, y = y * (3 - x * y * y) / 2. */
  uint32x4_t y = vsubq_u32(vdupq_n_u32(2290000000u), vmulq_n_u32(vshrq_n_u32(top, 16), 19968));
  NN_UNROLL_4
  for (int32_t step = 0; step < 3; step++) {
    const uint32x4_t one = vmulhq_u32(vmulhq_u32(top, y), y);
    y = vshlq_n_u32(vmulhq_u32(y, vsubq_u32(vdupq_n_u32(3u << 28), one)), 3);
  }
  uint32x4_t root = vshlq_u32(vmulhq_u32(top, y), vnegq_s32(vreinterpretq_s32_u32(raised)));
  root = vpselq_u32(vshrq_n_u32(root, 8), vshrq_n_u32(root, 14), wide);
  const uint32x4_t excess = vsubq_u32(vmulq_u32(root, vaddq_n_u32(root, 1)), low);
  root = vaddq_u32(root, vshrq_n_u32(excess, 31));
  return vpselq_u32(root, vminq_u32(root, vdupq_n_u32(0xFFFF)), wide);
}

/* (x * share + y * (16384 - share)) >> 14, in two parts that fit 32 bits. */
NN_ALWAYS_INLINE uint32x4_t nn_micro_mix4(uint32x4_t x, uint32x4_t y, uint32x4_t share) {
  const uint32x4_t high = vsubq_u32(vshrq_n_u32(x, 14), vshrq_n_u32(y, 14));
  const uint32x4_t low = vsubq_u32(vsubq_u32(x, y), vshlq_n_u32(high, 14));
  const int32x4_t carry = vshrq_n_s32(vreinterpretq_s32_u32(vmulq_u32(low, share)), 14);
  return vaddq_u32(vaddq_u32(y, vmulq_u32(high, share)), vreinterpretq_u32_s32(carry));
}

/* As nn_micro_gain: a parabola over the 10 bits that follow the leading 1 of the noise. */
NN_ALWAYS_INLINE uint32x4_t nn_micro_gain4(uint32x4_t noise, const int16_t *gains) {
  const uint32x4_t zeros = vclzq_u32(noise);
  const uint32x4_t row = vmulq_n_u32(vsubq_u32(vdupq_n_u32(32), zeros), 3);
  const uint32x4_t place = nn_micro_shift4(noise, vaddq_n_u32(zeros, 1));
  const int32x4_t part = vreinterpretq_s32_u32(vshrq_n_u32(place, 22));
  int32x4_t y = vshrq_n_s32(vmulq_s32(vldrhq_gather_shifted_offset_s32(gains + 2, row), part), 5);
  y = vmulq_s32(vmlaq_n_s32(y, vldrhq_gather_shifted_offset_s32(gains + 1, row), 32), part);
  y = vaddq_s32(vrshrq_n_s32(y, 15), vldrhq_gather_shifted_offset_s32(gains, row));
  return vreinterpretq_u32_s32(vmovlbq_s16(vreinterpretq_s16_s32(y)));
}

/* Per-channel amplitude normalisation. Multiplies by gains of so many fraction `bits`, which gives a
   ratio r in Q12. Returns r * r / 4 if r is below 2, and otherwise r - 1, in Q6. */
NN_ALWAYS_INLINE uint32x4_t nn_micro_pcan4(uint32x4_t level, uint32x4_t gain, int32_t bits) {
  const uint32x4_t ratio = vorrq_u32(vshlq_r_u32(vmulq_u32(level, gain), -bits),
                                     vshlq_r_u32(vmulhq_u32(level, gain), 32 - bits));
  const uint32x4_t square = vshrq_n_u32(vmulq_u32(ratio, ratio), 20);
  return vpselq_u32(vsubq_n_u32(vshrq_n_u32(ratio, 6), 64), square, vcmpcsq_n_u32(ratio, 8192));
}

/* As nn_micro_log: log2 in Q16, corrected by the 128 segments of `logs`, and then times ln 2.
   45426 is ln 2 in Q16. */
NN_ALWAYS_INLINE uint32x4_t nn_micro_log4(uint32x4_t level, const uint16_t *logs) {
  const uint32x4_t zeros = vclzq_u32(vorrq_n_u32(level, 1));
  const uint32x4_t part = vshrq_n_u32(nn_micro_shift4(level, vaddq_n_u32(zeros, 1)), 16);
  const uint32x4_t row = vshrq_n_u32(part, 9);
  const uint32x4_t low = vldrhq_gather_shifted_offset_u32(logs, row);
  const uint32x4_t slope = vsubq_u32(vldrhq_gather_shifted_offset_u32(logs + 1, row), low);
  const uint32x4_t rise = vmulq_u32(slope, vandq_u32(part, vdupq_n_u32(511)));
  const uint32x4_t whole = vsubq_u32(vdupq_n_u32(31), zeros);
  int32x4_t binary = vreinterpretq_s32_u32(vmlaq_n_u32(vaddq_u32(part, low), whole, 65536));
  binary = vaddq_s32(binary, vshrq_n_s32(vreinterpretq_s32_u32(rise), 16));
  return vreinterpretq_u32_s32(vqrdmulhq_n_s32(binary, INT32_C(45426) << 15));
}
#endif
