/* nn_softmax_by_table with Helium, which looks up four exponentials at a time. */
#include "nn_softmax_by_tops.c"

#if defined(__ARM_FEATURE_MVE) && !defined(NN_PLAIN_VECTORS)
#  include <arm_mve.h>

NN_ALWAYS_INLINE int32x4_t nn_softmax_exp4(const uint32_t *table, int32x4_t x, int32_t most) {
  const uint32x4_t places = vreinterpretq_u32_s32(vaddq_n_s32(x, 255 - most));
  return vldrwq_gather_shifted_offset_s32((const int32_t *)table, places);
}

NN_ALWAYS_INLINE int32x4_t nn_softmax_share4(int32x4_t e, int32_t scale, int32_t headroom) {
  const int32x4_t share = vrshlq_n_s32(vqrdmulhq_n_s32(e, scale), headroom - 35);
  return vsubq_n_s32(vminq_s32(share, vdupq_n_s32(255)), 128);
}

/* A row has four numbers or more. Its last four may overlap those before them. */
static void nn_softmax_mve(const int8_t *in, int32_t rows, int32_t size, const uint32_t *table,
                           int8_t *out) {
  const int32_t end = size - 4;
  /* Not a constant: gcc 12 writes one such as 0xF000 with a sign, which does not assemble. */
  const mve_pred16_t own = vpnot(vctp32q((uint32_t)-size & 3u));
  for (; rows > 0; rows--, in += size, out += size) {
    int32x4_t last = vldrbq_s32(in + end), tops = last;
    for (int32_t i = 0; i < end; i += 4) tops = vmaxq_s32(tops, vldrbq_s32(in + i));
    const int32_t most = vmaxvq_s32(INT8_MIN, tops);
    last = nn_softmax_exp4(table, last, most);
    int32_t sum = vaddvq_p_s32(vrshrq_n_s32(last, 12), own); /* Q12.19 */
    for (int32_t i = 0; i < end; i += 4)
      sum = vaddvaq_s32(sum, vrshrq_n_s32(nn_softmax_exp4(table, vldrbq_s32(in + i), most), 12));
    const int32_t headroom = 32 - nn_bit_length((uint32_t)sum);
    const int32_t scale = nn_softmax_scale((uint32_t)sum << headroom);
    for (int32_t i = 0; i < end; i += 4) {
      const int32x4_t e = nn_softmax_exp4(table, vldrbq_s32(in + i), most);
      vstrbq_s32(out + i, nn_softmax_share4(e, scale, headroom));
    }
    vstrbq_s32(out + end, nn_softmax_share4(last, scale, headroom));
  }
}
#else
#define nn_softmax_mve nn_softmax_by_tops
#endif
