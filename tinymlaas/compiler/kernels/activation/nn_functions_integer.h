/* exp, the logistic and tanh of a float in integer arithmetic, for 32-bit cores without an FPU.
   Results are within 4e-7 of the exact ones, relatively. Qn has n bits of fraction. */
#include "nn_f32.h"

#if ((defined(__arm__) || defined(__ICCARM__)) && !defined(__ARM_FP)) || (defined(__riscv) && !defined(__riscv_flen))
#define NN_INTEGER_FUNCTIONS 1
#endif
#ifdef NN_INTEGER_FUNCTIONS
#define NN_ONE_BITS UINT32_C(0x3F800000)
#define NN_INFINITY_BITS UINT32_C(0x7F800000)

NN_ALWAYS_INLINE uint32_t nn_bits_of(float x) {
  const union { float number; uint32_t bits; } both = {x};
  return both.bits;
}

NN_ALWAYS_INLINE int32_t nn_exponent_of(uint32_t bits) { return (int32_t)(bits << 1 >> 24) - 127; }
NN_ALWAYS_INLINE uint32_t nn_significand_of(uint32_t bits) { return bits << 8 | UINT32_C(0x80000000); }

/* Returns a * b / 2^32, less up to 3. */
NN_ALWAYS_INLINE uint32_t nn_upper(uint32_t a, uint32_t b) {
#if defined(__ARM_ARCH_ISA_THUMB) && __ARM_ARCH_ISA_THUMB == 1 /* it has no long multiplication */
  return (a >> 16) * (b >> 16) + ((a >> 16) * (b & 0xFFFF) >> 16) + ((a & 0xFFFF) * (b >> 16) >> 16);
#else
  return (uint32_t)((uint64_t)a * b >> 32);
#endif
}

/* Returns the bits of the float nearest to value * 2^(exponent - 31). `value` is not 0. */
NN_ALWAYS_INLINE uint32_t nn_to_float_bits(uint32_t value, int32_t exponent) {
  int32_t field = exponent + 126; /* one less than that of the float, whose leading bit adds 1 */
  for (; !(value >> 31); field--) value <<= 1;
  if ((uint32_t)field > 253) {
    if (field > 0) return NN_INFINITY_BITS;
    value = field > -32 ? value >> -field : 0; /* subnormal */
    field = 0;
  }
  return ((uint32_t)field << 23) + (((value >> 7) + 1) >> 1);
}

/* Splits |x| log2(e), for 2^-26 <= |x| < 128, into a `whole` number and a fraction in Q32. */
NN_ALWAYS_INLINE uint32_t nn_split_power(uint32_t bits, int32_t *whole) {
  const int32_t exponent = nn_exponent_of(bits);
  const uint32_t product = nn_upper(nn_significand_of(bits), UINT32_C(0xB8AA3B29));
  *whole = exponent >= -1 ? (int32_t)(product >> (30 - exponent)) : 0;
  return exponent >= -2 ? product << (exponent + 2) : product >> (-2 - exponent);
}

/* Returns 2^-fraction in Q31, from a table of 64ths and a parabola between them. */
NN_ALWAYS_INLINE uint32_t nn_halving(uint32_t fraction) {
  static const uint32_t powers[64] = {
    0x80000000, 0x7E9F0606, 0x7D41D96E, 0x7BE86FBA, 0x7A92BE8B, 0x7940BB9E, 0x77F25CCE, 0x76A7980F,
    0x75606374, 0x741CB528, 0x72DC8374, 0x719FC4B9, 0x70666F76, 0x6F307A41, 0x6DFDDBCC, 0x6CCE8AE1,
    0x6BA27E65, 0x6A79AD56, 0x69540EC9, 0x683199ED, 0x6712460B, 0x65F60A7F, 0x64DCDEC3, 0x63C6BA64,
    0x62B39509, 0x61A3666D, 0x60962665, 0x5F8BCCDB, 0x5E8451D0, 0x5D7FAD59, 0x5C7DD7A4, 0x5B7EC8F2,
    0x5A82799A, 0x5988E209, 0x5891FAC1, 0x579DBC57, 0x56AC1F75, 0x55BD1CDB, 0x54D0AD5A, 0x53E6C9DA,
    0x52FF6B55, 0x521A8AD7, 0x51382182, 0x50582888, 0x4F7A9930, 0x4E9F6CD4, 0x4DC69CDD, 0x4CF022CA,
    0x4C1BF829, 0x4B4A169C, 0x4A7A77D4, 0x49AD1598, 0x48E1E9BA, 0x4818EE22, 0x47521CC6, 0x468D6FAE,
    0x45CAE0F2, 0x450A6ABB, 0x444C0740, 0x438FB0CB, 0x42D561B4, 0x421D1462, 0x4166C34C, 0x40B268FA,
  };
  const uint32_t rest = fraction << 6, power = powers[fraction >> 26];
  const uint32_t slope = UINT32_C(0xB171B676) - ((rest >> 17) * 125318u >> 8); /* Q38 */
  return power - (nn_upper(power, nn_upper(rest, slope)) >> 6);
}

/* Returns 1 / (1 + power / 2^whole), both in Q31. Each of Newton's steps squares the error. */
NN_ALWAYS_INLINE uint32_t nn_inverse_of_one_plus(uint32_t power, int32_t whole) {
  const uint32_t sum = (UINT32_C(1) << 28) + (whole < 29 ? power >> (whole + 3) : 0), coarse = sum >> 13;
  uint32_t inverse = 46261 - (coarse * 15420 >> 15); /* Q15: 24/17 - 8/17 sum */
  inverse = inverse * ((UINT32_C(0x80000000) - coarse * inverse) >> 15) >> 15;
  inverse = inverse * ((UINT32_C(0x80000000) - coarse * inverse) >> 15) >> 15;
  const int32_t error = (int32_t)(0 - sum * inverse); /* Q43; the 1 of the product has overflowed */
  return (inverse << 16) + (uint32_t)((int32_t)inverse * (error >> 16) >> 11);
}

/* Returns x (1 - v (c0 - v (c1 - ...))) for a normal x. `v` and the `count` terms are in Q32. */
NN_INLINE float nn_series(uint32_t bits, uint32_t v, const uint32_t *terms, int count) {
  uint32_t sum = 0;
  while (count--) sum = nn_upper(v, terms[count] - sum);
  const uint32_t significand = nn_significand_of(bits);
  return nn_of_bits((bits >> 31 << 31) | nn_to_float_bits(significand - nn_upper(significand, sum), nn_exponent_of(bits)));
}

NN_INLINE float nn_exp(float x) {
  const uint32_t bits = nn_bits_of(x);
  if (nn_exponent_of(bits) < -26) return 1.0f;
  if (nn_exponent_of(bits) > 6) return nn_of_bits(bits << 1 > NN_INFINITY_BITS << 1 ? bits : bits >> 31 ? 0 : NN_INFINITY_BITS);
  int32_t whole;
  uint32_t fraction = nn_split_power(bits, &whole);
  if (bits >> 31) whole = -whole;
  else whole += fraction != 0, fraction = 0 - fraction;
  return nn_of_bits(nn_to_float_bits(nn_halving(fraction), whole));
}

/* Only a negative x keeps its precision near 0. */
NN_INLINE float nn_expm1(float x) {
  static const uint32_t terms[] = {2147483648u, 715827883, 178956971, 35791394, 5965232, 852176};
  const uint32_t bits = nn_bits_of(x);
  const int32_t exponent = nn_exponent_of(bits);
  if (exponent < -26) return x;
  if (exponent >= -2 || !(bits >> 31)) return nn_exp(x) - 1.0f;
  return nn_series(bits, nn_significand_of(bits) >> (-1 - exponent), terms, 6);
}

NN_INLINE float nn_logistic(float x) {
  const uint32_t bits = nn_bits_of(x);
  if (nn_exponent_of(bits) < -26) return 0.5f;
  if (nn_exponent_of(bits) > 6) return nn_of_bits(bits << 1 > NN_INFINITY_BITS << 1 ? bits : bits >> 31 ? 0 : NN_ONE_BITS);
  int32_t whole;
  const uint32_t power = nn_halving(nn_split_power(bits, &whole));
  const uint32_t share = nn_inverse_of_one_plus(power, whole);
  return nn_of_bits(bits >> 31 ? nn_to_float_bits(nn_upper(share, power), 1 - whole) : nn_to_float_bits(share, 0));
}

NN_INLINE float nn_tanh(float x) {
  static const uint32_t terms[] = {1431655765, 572662306, 231791886, 91600000};
  const uint32_t bits = nn_bits_of(x), sign = bits >> 31 << 31;
  const int32_t exponent = nn_exponent_of(bits);
  if (exponent < -13) return x;
  if (exponent > 3) return nn_of_bits(bits << 1 > NN_INFINITY_BITS << 1 ? bits : sign | NN_ONE_BITS);
  if (exponent < -2) {
    const uint32_t small = nn_significand_of(bits) >> (-1 - exponent);
    return nn_series(bits, nn_upper(small, small), terms, 4);
  }
  int32_t whole; /* tanh x is twice the logistic of 2 x, less 1 */
  const uint32_t power = nn_halving(nn_split_power(bits + (UINT32_C(1) << 23), &whole));
  return nn_of_bits(sign | nn_to_float_bits(nn_inverse_of_one_plus(power, whole) - (UINT32_C(1) << 30), 1));
}
#endif
