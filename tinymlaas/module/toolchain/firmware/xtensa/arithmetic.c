/* The routines that Debian's libgcc for the LX106 leaves out, because the ESP8266 has them in ROM.
 * Most are one instruction of an ESP32. Doubles are passed as the integers with their bits. */
#include <stdint.h>

float __addsf3(float a, float b) { return a + b; }
float __subsf3(float a, float b) { return a - b; }
float __mulsf3(float a, float b) { return a * b; }
float __floatsisf(int32_t a) { return (float)a; }
float __floatunsisf(uint32_t a) { return (float)a; }
int32_t __divsi3(int32_t a, int32_t b) { return a / b; }
uint32_t __udivsi3(uint32_t a, uint32_t b) { return a / b; }
uint32_t __umodsi3(uint32_t a, uint32_t b) { return a % b; }
uint64_t __umulsidi3(uint32_t a, uint32_t b) { return (uint64_t)a * b; }
uint64_t __muldi3(uint64_t a, uint64_t b) { return a * b; }

/* libgcc has these, and image/soft_float.c the last two. */
int64_t __divmoddi4(int64_t, int64_t, int64_t *), __fixdfdi(uint64_t);
uint64_t __udivmoddi4(uint64_t, uint64_t, uint64_t *), __floatdidf(int64_t);
uint64_t __aeabi_dmul(uint64_t, uint64_t), __aeabi_ddiv(uint64_t, uint64_t);

int64_t __divdi3(int64_t a, int64_t b) {
  int64_t rest;
  return __divmoddi4(a, b, &rest);
}
uint64_t __udivdi3(uint64_t a, uint64_t b) { return __udivmoddi4(a, b, 0); }
uint64_t __umoddi3(uint64_t a, uint64_t b) {
  uint64_t rest;
  __udivmoddi4(a, b, &rest);
  return rest;
}
uint64_t __muldf3(uint64_t a, uint64_t b) { return __aeabi_dmul(a, b); }
uint64_t __divdf3(uint64_t a, uint64_t b) { return __aeabi_ddiv(a, b); }
uint64_t __floatsidf(int32_t a) { return __floatdidf(a); }
uint64_t __floatunsidf(uint32_t a) { return __floatdidf(a); }
uint32_t __fixunsdfsi(uint64_t a) { return (uint32_t)__fixdfdi(a); }
int32_t __fixdfsi(uint64_t a) {
  const int64_t whole = __fixdfdi(a);
  return whole < INT32_MIN ? INT32_MIN : whole > INT32_MAX ? INT32_MAX : (int32_t)whole;
}

#define SIGN (UINT64_C(1) << 63)
#define INFINITE (UINT64_C(0x7ff) << 52)
#define QUIET (UINT64_C(1) << 51)

/* Shifts right, and sets the last bit if any set bit was lost. */
static uint64_t sticky(uint64_t digits, int by) {
  return by > 63 ? digits != 0 : digits >> by | ((digits & ((UINT64_C(1) << by) - 1)) != 0);
}

/* Returns the biased exponent of a finite magnitude. The leading digit of a normal one is bit 61. */
static int unpack(uint64_t magnitude, int fraction, uint64_t *digits) {
  const int exponent = magnitude >> fraction ? (int)(magnitude >> fraction) : 1;
  *digits = (magnitude - ((uint64_t)(exponent - 1) << fraction)) << (61 - fraction);
  return exponent;
}

/* The reverse, rounded to nearest even. `infinite` is the biased exponent of infinity. */
static uint64_t pack(uint64_t digits, int exponent, int fraction, int infinite) {
  if (digits == 0) return 0;
  const int zeros = __builtin_clzll(digits), spare = 62 - fraction;
  digits <<= zeros - 1;
  exponent += 2 - zeros;
  if (exponent >= infinite) return (uint64_t)infinite << fraction;
  if (exponent < 1) {
    digits = sticky(digits, 1 - exponent);
    exponent = 1;
  }
  digits += (UINT64_C(1) << (spare - 1)) - 1 + (digits >> spare & 1);
  return ((uint64_t)(exponent - 1) << fraction) + (digits >> spare);
}

uint64_t __adddf3(uint64_t x, uint64_t y) {
  const uint64_t large = (x & ~SIGN) < (y & ~SIGN) ? y : x, small = x ^ y ^ large;
  uint64_t a, b;
  if ((large & ~SIGN) > INFINITE) return large | QUIET;
  if ((large & ~SIGN) == INFINITE) return (x ^ y) == SIGN ? INFINITE | QUIET : large;
  if ((x ^ y) == SIGN) return 0;
  const int exponent = unpack(large & ~SIGN, 52, &a), other = unpack(small & ~SIGN, 52, &b);
  b = sticky(b, exponent - other);
  return (large & SIGN) | pack((x ^ y) & SIGN ? a - b : a + b, exponent, 52, 0x7ff);
}

uint64_t __subdf3(uint64_t x, uint64_t y) { return __adddf3(x, y ^ SIGN); }

uint64_t __extendsfdf2(uint32_t x) {
  const uint64_t sign = (uint64_t)(x >> 31) << 63, magnitude = x & 0x7fffffff;
  uint64_t digits;
  if (magnitude >= 0x7f800000) return sign | INFINITE | (magnitude > 0x7f800000 ? QUIET : 0);
  const int exponent = unpack(magnitude, 23, &digits);
  return sign | pack(digits, exponent - 127 + 1023, 52, 0x7ff);
}

uint32_t __truncdfsf2(uint64_t x) {
  const uint32_t sign = (uint32_t)(x >> 63) << 31;
  uint64_t digits;
  if ((x & ~SIGN) > INFINITE) return sign | 0x7fc00000;
  const int exponent = unpack(x & ~SIGN, 52, &digits);
  return sign | (uint32_t)pack(digits, exponent - 1023 + 127, 23, 0xff);
}
