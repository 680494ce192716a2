/* nn_sigmoid_s16 and nn_tanh_s16 with less work: both are symmetric, also in their rounding. */
#include "nn_sigmoid_table.h"

NN_ALWAYS_INLINE int32_t nn_saturate16(int32_t value) {
#if defined(__GNUC__) && defined(__ARM_FEATURE_SAT)
  __asm("ssat %0, #16, %0" : "+r"(value));
  return value;
#else
  return ((uint32_t)value + 0x8000u) >> 16 ? (value >> 31) ^ INT16_MAX : value;
#endif
}

/* The table, or half of it, between two entries that are 2^`bits` apart, rounded. */
NN_ALWAYS_INLINE int32_t nn_between(uint32_t size, int32_t bits, int halved) {
  const uint16_t *const entry = nn_sigmoid_table + (size >> bits);
  const int32_t low = entry[0], high = entry[1];
  const int32_t part = (int32_t)(size & ((1u << bits) - 1)) * (high - low);
  return halved ? (low + (part >> bits) + 1) >> 1 : low + ((part + (1 << (bits - 1))) >> bits);
}

/* Of Q3.12, which never reaches the table's end. */
NN_ALWAYS_INLINE int32_t nn_gate(int32_t x) {
  const int32_t thrice = 3 * x, y = nn_between((uint32_t)(thrice < 0 ? -thrice : thrice), 9, 1);
  return x < 0 ? 32768 - y : y;
}

/* Of three times Q3.12. The last place before the table's end rounds as all beyond it do. */
NN_ALWAYS_INLINE int32_t nn_squash(int32_t x) {
  const uint32_t size = (uint32_t)(x < 0 ? -x : x);
  const int32_t y = nn_between(size < 0xFEFF ? size : 0xFEFF, 8, 0);
  return x < 0 ? 32768 - y : y - 32768;
}

/* nn_requantize by 2^-`bits`, which rounds at the first bit and again at the last. */
NN_ALWAYS_INLINE int32_t nn_shorten(int32_t value, int32_t bits) {
  return (value + 2 * (value >> 31) + 1 + (1 << (bits - 1))) >> bits;
}
