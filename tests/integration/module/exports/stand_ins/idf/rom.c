/* Arithmetic that Debian's libgcc leaves to the ESP8266's ROM. Floats must be finite; they are
 * passed as their bits, and round half up. */
#include <stdint.h>

#define SIGN 0x80000000u

uint64_t __muldi3(uint64_t a, uint64_t b) {
  uint64_t sum = 0;
  for (; b; a += a, b >>= 1) sum += b & 1 ? a : 0;
  return sum;
}

uint32_t __udivsi3(uint32_t a, uint32_t b) {
  uint32_t quotient = 0;
  for (int bit = 31; bit >= 0; bit--)
    if (a >> bit >= b) a -= b << bit, quotient |= 1u << bit;
  return quotient;
}

static uint32_t size(int32_t a) { return a < 0 ? -(uint32_t)a : (uint32_t)a; }
uint64_t __umulsidi3(uint32_t a, uint32_t b) { return __muldi3(a, b); }
uint32_t __umodsi3(uint32_t a, uint32_t b) { return a - __udivsi3(a, b) * b; }
int32_t __divsi3(int32_t a, int32_t b) { return ((a ^ b) < 0 ? -1 : 1) * __udivsi3(size(a), size(b)); }

/* A float is digits * 2^exponent. */
static int exponent(uint32_t f) { return (int)(f >> 23 & 255) - 150; }
static uint64_t digits(uint32_t f) { return f >> 23 & 255 ? (f & 0x7fffff) | 0x800000 : 0; }

static uint32_t packed(uint32_t sign, uint64_t d, int e) {
  if (d == 0) return 0;
  for (; d >> 25; e++) d >>= 1;
  for (; !(d >> 24); e--) d <<= 1;
  return e < -150 ? 0 : (sign & SIGN) | (((uint32_t)(e + 150) << 23) + (uint32_t)((d + 1) >> 1));
}

uint32_t __addsf3(uint32_t a, uint32_t b) {
  if (a << 1 < b << 1) return __addsf3(b, a);
  const int apart = exponent(a) - exponent(b);
  const uint64_t less = apart > 30 ? 0 : digits(b) << (30 - apart);
  return packed(a, (digits(a) << 30) + ((a ^ b) & SIGN ? -less : less), exponent(a) - 30);
}

uint32_t __subsf3(uint32_t a, uint32_t b) { return __addsf3(a, b ^ SIGN); }
uint32_t __mulsf3(uint32_t a, uint32_t b) { return packed(a ^ b, __muldi3(digits(a), digits(b)), exponent(a) + exponent(b)); }
uint32_t __floatsisf(int32_t a) { return packed(a, size(a), 0); }
uint32_t __fixunssfsi(uint32_t f) { return exponent(f) < -24 ? 0 : digits(f) << 8 >> (8 - exponent(f)); }
