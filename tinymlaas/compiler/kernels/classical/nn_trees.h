/* What the kernels of decision trees share. They compare the bits of floats as integers. */
#include "nn_f32.h"

#if defined(__GNUC__)
typedef int32_t __attribute__((may_alias)) nn_bits32;
#else
typedef volatile int32_t nn_bits32; /* so that it is not read before a float was stored there */
#endif

NN_INLINE int nn_is_nan(int32_t bits) { return (bits & INT32_MAX) > INT32_C(0x7F800000); }

/* An integer that is ordered as the float with these bits is. Both zeros give 0. */
NN_INLINE int32_t nn_key(int32_t bits) { return bits < 0 ? INT32_MIN - bits : bits; }

/* Likewise, but -0 comes before 0, and NaN is on the side of `missing`: all keys move away from
   that side, so that the NaNs at the other end wrap around to it. */
NN_ALWAYS_INLINE int32_t nn_order(int32_t bits, int32_t missing) {
  const uint32_t key = (uint32_t)bits ^ (uint32_t)(bits >> 31) >> 1;
  return (int32_t)(missing < 0 ? key + UINT32_C(0x7FFFFF) : key - UINT32_C(0x7FFFFF));
}

/* For thresholds that are not negative, which all negative numbers are below as they are. */
NN_ALWAYS_INLINE int32_t nn_order_positive(int32_t bits, int32_t missing) {
  return (missing < 0 ? bits > INT32_C(0x7F800000) : (uint32_t)bits > UINT32_C(0xFF800000)) ? missing : bits;
}

/* Returns share / 2^31 without the C library's floats, which take a kilobyte. */
NN_INLINE float nn_share_to_float(uint32_t share) {
  uint32_t field = 126; /* one less than that of the float, whose leading bit adds 1 */
  if (!share) return 0.0f;
  for (; !(share >> 31); field--) share <<= 1;
  return nn_of_bits((field << 23) + (((share >> 7) + 1) >> 1));
}

NN_INLINE float nn_real(int32_t bits) {
  const union { int32_t bits; float number; } both = {bits};
  return both.number;
}

/* Returns sum + vote to the bit, faster than the C library does without an FPU. Neither they nor
   the result may be subnormal, infinite or NaN, and `sum` may not be -0. */
NN_ALWAYS_INLINE float nn_add_vote(float sum, float vote) {
  const union { float number; uint32_t bits; } first = {sum}, second = {vote};
  uint32_t greater = first.bits, lesser = second.bits;
  if (greater << 1 < lesser << 1) greater = second.bits, lesser = first.bits;
  const uint32_t apart = (greater << 1 >> 24) - (lesser << 1 >> 24);
  if (apart > 25 || !(lesser << 1)) return nn_of_bits(greater);
  /* Significands have seven more bits, of which the lowest is set if any below it was. */
  const uint32_t whole = (lesser << 8 | UINT32_C(0x80000000)) >> 1;
  uint32_t total = (greater << 8 | UINT32_C(0x80000000)) >> 1, part = whole >> apart;
  uint32_t head = greater >> 23; /* the sign and the exponent */
  if (part << apart != whole) part |= 1;
  if ((greater ^ lesser) >> 31) {
    if (!(total -= part)) return 0.0f;
    for (; !(total >> 30); head--) total <<= 1;
  } else if ((total += part) >> 31) {
    total = total >> 1 | (total & 1), head++;
  }
  return nn_of_bits(((head - 1) << 23) + ((total + 63 + (total >> 7 & 1)) >> 7));
}

/* Returns sum / count to the bit, without the C library's slow division. The count is given as
   `divisor` / 2^12 * 2^`shift`, with a divisor above 2^11. The limits are those of nn_add_vote. */
NN_ALWAYS_INLINE float nn_average_votes(float sum, uint32_t divisor, uint32_t shift) {
  const union { float number; uint32_t bits; } given = {sum};
  if (!(given.bits << 1)) return sum;
  uint32_t head = (given.bits >> 23) - shift, quotient = 0;
  uint32_t rest = (given.bits << 8 | UINT32_C(0x80000000)) >> 21, lower = given.bits << 19;
  /* Long division by digits of nine bits. The reciprocal gives each digit, or one less. */
  for (int left = 3; left; left--, lower <<= 9) {
    rest = rest << 9 | lower >> 23;
    uint32_t digit = rest * (UINT32_C(0x800000) / divisor) >> 23;
    rest -= digit * divisor;
    if (rest >= divisor) rest -= divisor, digit++;
    quotient = quotient << 9 | digit;
  }
  if (rest) quotient |= 1;
  if (quotient >> 26) quotient = quotient >> 1 | (quotient & 1), head++;
  return nn_of_bits(((head - 1) << 23) + ((quotient + 1 + (quotient >> 2 & 1)) >> 2));
}

/* A position in a stream of bits, which has four more bytes after its last field. */
typedef struct {
  const NN_FLASH uint8_t *bytes;
  uint32_t at;
} nn_stream;

/* Reads a field of up to 25 bits. */
NN_INLINE uint32_t nn_take(nn_stream *stream, unsigned width) {
  const NN_FLASH uint8_t *const from = stream->bytes + (stream->at >> 3);
  uint32_t word = from[0];
  word |= (uint32_t)from[1] << 8;
  word |= (uint32_t)from[2] << 16;
  word |= (uint32_t)from[3] << 24;
  word >>= stream->at & 7;
  stream->at += width;
  return word & ((UINT32_C(1) << width) - 1);
}

NN_ALWAYS_INLINE int nn_take_bit(nn_stream *stream) {
  const uint32_t at = stream->at++;
  return stream->bytes[at >> 3] >> (at & 7) & 1;
}

/* Reads an exponential Golomb code: n zeros, a one, and n + `order` bits. */
NN_INLINE uint32_t nn_take_number(nn_stream *stream, unsigned order) {
  uint32_t least = 0;
  while (!nn_take_bit(stream)) least += UINT32_C(1) << order++;
  return least + nn_take(stream, order);
}
