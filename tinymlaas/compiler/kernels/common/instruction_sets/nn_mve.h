/* Helium's intrinsics; for a compiler without them, or with NN_PLAIN_VECTORS, the same in C11. */
#if defined(__ARM_FEATURE_MVE) && !defined(NN_PLAIN_VECTORS)
#define NN_HELIUM 1
#include <arm_mve.h>
#else
typedef struct { int32_t lane[16]; } nn_lanes;
typedef nn_lanes int8x16_t, int16x8_t, uint16x8_t, int32x4_t, uint32x4_t;
typedef uint16_t mve_pred16_t; /* a bit for each byte */
#define NN_LANES(head, count, value) \
  NN_INLINE nn_lanes head { nn_lanes r = {{0}}; for (int i = 0; i < count; i++) r.lane[i] = (int32_t)(value); return r; }
#define NN_STORE(head, count, place, on) \
  NN_INLINE void head { for (int i = 0; i < count; i++) if (on) ((int8_t *)to)[place] = (int8_t)a.lane[i]; }
#define NN_PAIR(name, value) NN_LANES(name##_s32(nn_lanes a, nn_lanes b), 4, value) \
  NN_INLINE nn_lanes name##_n_s32(nn_lanes a, int32_t b) { return name##_s32(a, vdupq_n_s32(b)); }
#define NN_A ((int64_t)a.lane[i])
#define NN_B b.lane[i]
#define NN_ON(bytes) (p >> bytes * i & 1)
NN_INLINE mve_pred16_t vctp8q(uint32_t n) { return (mve_pred16_t)((UINT32_C(1) << (n < 16 ? n : 16)) - 1); }
NN_INLINE mve_pred16_t vctp16q(uint32_t n) { return vctp8q(2 * n); }
NN_INLINE mve_pred16_t vctp32q(uint32_t n) { return vctp8q(4 * n); }
NN_INLINE int64_t nn_saturated(int64_t n) { return n < INT32_MIN ? INT32_MIN : n > INT32_MAX ? INT32_MAX : n; }
NN_LANES(vdupq_n_s8(int8_t n), 16, n)
NN_LANES(vdupq_n_u8(uint8_t n), 16, n)
NN_LANES(vdupq_n_s16(int16_t n), 8, n)
NN_LANES(vdupq_n_s32(int32_t n), 4, n)
NN_LANES(vidupq_n_u16(int first, int step), 8, first + i * step)
NN_LANES(vidupq_n_u32(int first, int step), 4, first + i * step)
NN_LANES(vsetq_lane_s32(int32_t n, nn_lanes a, int at), 4, i == at ? n : NN_A)
NN_LANES(vsubq_n_s16(nn_lanes a, int16_t n), 8, NN_A - n)
NN_LANES(vmulq_n_u16(nn_lanes a, uint16_t n), 8, (uint16_t)(NN_A * n))
NN_LANES(vmulq_n_u32(nn_lanes a, uint32_t n), 4, NN_A * n)
NN_LANES(vmlaq_n_s32(nn_lanes a, nn_lanes b, int32_t n), 4, NN_A + NN_B * n)
NN_LANES(vmvnq_s32(nn_lanes a), 4, ~NN_A)
NN_LANES(vandq_s32(nn_lanes a, nn_lanes b), 4, NN_A & NN_B)
NN_LANES(vsliq_n_s32(nn_lanes a, nn_lanes b, int n), 4, (uint32_t)NN_B << n | ((uint32_t)NN_A & ((UINT32_C(1) << n) - 1)))
NN_LANES(vreinterpretq_u32_s32(nn_lanes a), 4, NN_A)
NN_PAIR(vaddq, NN_A + NN_B)
NN_PAIR(vsubq, NN_A - NN_B)
NN_PAIR(vmulq, NN_A * NN_B)
NN_PAIR(vminq, NN_A < NN_B ? NN_A : NN_B)
NN_PAIR(vmaxq, NN_A > NN_B ? NN_A : NN_B)
NN_PAIR(vmulhq, NN_A * NN_B >> 32)
NN_PAIR(vshrq, NN_A >> NN_B)
NN_PAIR(vshlq, (uint32_t)NN_A << NN_B)
NN_PAIR(vqshlq, nn_saturated(NN_A * (INT64_C(1) << NN_B)))
NN_PAIR(vrshlq, NN_B < 0 ? ((NN_A >> ~NN_B) + 1) >> 1 : NN_A * (INT64_C(1) << NN_B))
NN_PAIR(vqrdmulhq, nn_saturated((NN_A * NN_B + (INT64_C(1) << 30)) >> 31))
NN_LANES(vminq_s8(nn_lanes a, nn_lanes b), 16, NN_A < NN_B ? NN_A : NN_B)
NN_LANES(vmaxq_s8(nn_lanes a, nn_lanes b), 16, NN_A > NN_B ? NN_A : NN_B)
NN_INLINE int32_t nn_word_at(const void *from) { int32_t word; memcpy(&word, from, 4); return word; }
NN_LANES(vldrwq_gather_offset_z_s32(const int32_t *from, nn_lanes b, mve_pred16_t p), 4, NN_ON(4) ? nn_word_at(from + NN_B / 4) : 0)
NN_LANES(vldrwq_gather_offset_s32(const int32_t *from, nn_lanes b), 4, nn_word_at(from + NN_B / 4))
NN_LANES(vldrhq_gather_offset_z_s16(const int16_t *from, nn_lanes b, mve_pred16_t p), 8, NN_ON(2) ? from[NN_B / 2] : 0)
NN_LANES(vldrhq_gather_offset_s16(const int16_t *from, nn_lanes b), 8, from[NN_B / 2])
NN_LANES(vldrhq_gather_shifted_offset_s32(const int16_t *from, nn_lanes b), 4, from[NN_B])
NN_LANES(vldrwq_gather_shifted_offset_s32(const int32_t *from, nn_lanes b), 4, from[NN_B])
NN_LANES(vldrbq_z_s16(const int8_t *from, mve_pred16_t p), 8, NN_ON(2) ? from[i] : 0)
NN_LANES(vldrbq_s16(const int8_t *from), 8, from[i])
NN_LANES(vldrhq_s16(const int16_t *from), 8, from[i])
NN_LANES(vldrhq_s32(const int16_t *from), 4, from[i])
NN_LANES(vldrhq_z_s32(const int16_t *from, mve_pred16_t p), 4, NN_ON(4) ? from[i] : 0)
NN_LANES(vldrhq_z_s16(const int16_t *from, mve_pred16_t p), 8, NN_ON(2) ? from[i] : 0)
NN_LANES(vldrbq_s8(const int8_t *from), 16, from[i])
NN_LANES(vldrbq_s32(const int8_t *from), 4, from[i])
NN_LANES(vldrwq_s32(const int32_t *from), 4, from[i])
NN_LANES(vld1q_s32(const int32_t *from), 4, from[i])
NN_LANES(vldrbq_z_s8(const int8_t *from, mve_pred16_t p), 16, NN_ON(1) ? from[i] : 0)
NN_LANES(vldrbq_z_s32(const int8_t *from, mve_pred16_t p), 4, NN_ON(4) ? from[i] : 0)
NN_LANES(vldrwq_z_s32(const int32_t *from, mve_pred16_t p), 4, NN_ON(4) ? from[i] : 0)
NN_LANES(vldrbq_gather_offset_s16(const int8_t *from, nn_lanes b), 8, from[NN_B])
NN_LANES(vldrbq_gather_offset_s32(const int8_t *from, nn_lanes b), 4, from[NN_B])
NN_LANES(vldrbq_gather_offset_z_s16(const int8_t *from, nn_lanes b, mve_pred16_t p), 8, NN_ON(2) ? from[NN_B] : 0)
NN_STORE(vstrbq_s8(void *to, nn_lanes a), 16, i, 1)
NN_STORE(vstrbq_s16(void *to, nn_lanes a), 8, i, 1)
NN_STORE(vstrbq_s32(void *to, nn_lanes a), 4, i, 1)
NN_STORE(vstrbq_p_s8(void *to, nn_lanes a, mve_pred16_t p), 16, i, NN_ON(1))
NN_STORE(vstrbq_p_u8(void *to, nn_lanes a, mve_pred16_t p), 16, i, NN_ON(1))
NN_STORE(vstrbq_p_s16(void *to, nn_lanes a, mve_pred16_t p), 8, i, NN_ON(2))
NN_STORE(vstrbq_p_s32(void *to, nn_lanes a, mve_pred16_t p), 4, i, NN_ON(4))
NN_STORE(vstrbq_scatter_offset_s32(void *to, nn_lanes b, nn_lanes a), 4, NN_B, 1)
NN_STORE(vstrbq_scatter_offset_p_s32(void *to, nn_lanes b, nn_lanes a, mve_pred16_t p), 4, NN_B, NN_ON(4))
NN_INLINE void vstrhq_p_s16(int16_t *to, nn_lanes a, mve_pred16_t p) { for (int i = 0; i < 8; i++) if (NN_ON(2)) to[i] = (int16_t)NN_A; }
NN_INLINE void vstrhq_p_s32(int16_t *to, nn_lanes a, mve_pred16_t p) { for (int i = 0; i < 4; i++) if (NN_ON(4)) to[i] = (int16_t)NN_A; }
NN_INLINE void vstrhq_s16(int16_t *to, nn_lanes a) { vstrhq_p_s16(to, a, 0xFFFF); }
NN_INLINE void vstrhq_s32(int16_t *to, nn_lanes a) { vstrhq_p_s32(to, a, 0xFFFF); }
NN_INLINE void vstrwq_p_s32(int32_t *to, nn_lanes a, mve_pred16_t p) { for (int i = 0; i < 4; i++) if (NN_ON(4)) to[i] = a.lane[i]; }
NN_INLINE void vstrwq_s32(int32_t *to, nn_lanes a) { vstrwq_p_s32(to, a, 0xFFFF); }
NN_INLINE void vst1q_s32(int32_t *to, nn_lanes a) { memcpy(to, a.lane, 4 * sizeof *to); }
NN_INLINE int32_t vmladavaq_s8(int32_t sum, nn_lanes a, nn_lanes b) {
  for (int i = 0; i < 16; i++) sum = (int32_t)(sum + NN_A * NN_B);
  return sum;
}
#define vmladavaq_s16 vmladavaq_s8 /* the other lanes are 0 */
#define vminq_s16 vminq_s8
#define vmaxq_s16 vmaxq_s8
#endif
