/* IEEE 754 single precision for the MSP430 EABI (TI SLAA534, section 6), rounded to nearest even.
 * A float is passed as a uint32_t is, so these functions see only bits. */
#include <stdint.h>

#define SIGN UINT32_C(0x80000000)
#define INFINITE UINT32_C(0x7F800000)
#define NO_NUMBER UINT32_C(0x7FC00000)
#define LEADING UINT32_C(0x40000000) /* of a significand, which has 7 bits below its last place */

static uint32_t magnitude(uint32_t a) { return a & ~SIGN; }

/* The lowest bit remembers whether any bit was lost. */
static uint32_t halved(uint32_t significand) { return significand >> 1 | (significand & 1); }

/* Returns the significand of a finite number other than 0, and sets its biased exponent. */
static __attribute__((noinline)) uint32_t unpack(uint32_t a, int *exponent) {
  uint32_t significand = (a & 0x7FFFFF) << 7;
  *exponent = (int)(magnitude(a) >> 23);
  if (*exponent) return significand | LEADING;
  for (*exponent = 1; significand < LEADING; --*exponent) significand += significand;
  return significand;
}

static __attribute__((noinline)) uint32_t pack(uint32_t significand, int exponent) {
  if (!significand) return 0;
  for (; significand < LEADING; exponent--) significand += significand;
  for (; significand >= SIGN || exponent < 1; exponent++) significand = halved(significand);
  if (exponent > 254) return INFINITE;
  significand += significand & 0x80 ? 0x40 : 0x3F;
  return ((uint32_t)(exponent - 1) << 23) + (significand >> 7);
}

int __unordsf2(uint32_t a, uint32_t b) { return magnitude(a) > INFINITE || magnitude(b) > INFINITE; }

/* The EABI leaves the result for a NaN open. */
int __mspabi_cmpf(uint32_t a, uint32_t b) {
  if (__unordsf2(a, b)) return 1;
  if (a == b || !magnitude(a | b)) return 0;
  return (a & b & SIGN ? a > b : (int32_t)a < (int32_t)b) ? -1 : 1;
}

uint32_t __mspabi_addf(uint32_t a, uint32_t b) {
  if (magnitude(a) < magnitude(b)) return __mspabi_addf(b, a);
  if ((a ^ b) == SIGN) return magnitude(a) >= INFINITE ? NO_NUMBER : 0;
  if (magnitude(a) >= INFINITE || !magnitude(b)) return a;
  int exponent, lower;
  const uint32_t large = unpack(a, &exponent);
  uint32_t small = unpack(b, &lower);
  for (; lower < exponent && small > 1; lower++) small = halved(small);
  return (a & SIGN) | pack((a ^ b) & SIGN ? large - small : large + small, exponent);
}

uint32_t __mspabi_subf(uint32_t a, uint32_t b) { return __mspabi_addf(a, b ^ SIGN); }

uint32_t __mspabi_mpyf(uint32_t a, uint32_t b) {
  const uint32_t sign = (a ^ b) & SIGN;
  if (magnitude(a) < magnitude(b)) return __mspabi_mpyf(b, a);
  if (magnitude(a) >= INFINITE) return magnitude(b) ? sign | magnitude(a) : NO_NUMBER;
  if (!magnitude(b)) return sign;
  int first, second;
  const uint32_t factor = unpack(a, &first);
  uint32_t product = 0;
  for (uint32_t bits = unpack(b, &second) >> 7; bits; bits >>= 1) {
    product = halved(product) + (bits & 1 ? factor : 0);
  }
  return sign | pack(product, first + second - 127);
}

uint32_t __mspabi_divf(uint32_t a, uint32_t b) {
  const uint32_t sign = (a ^ b) & SIGN;
  const int huge = magnitude(a) == INFINITE || !magnitude(b);
  const int tiny = magnitude(b) == INFINITE || !magnitude(a);
  if (__unordsf2(a, b) || (huge && tiny)) return NO_NUMBER;
  if (huge || tiny) return huge ? sign | INFINITE : sign;
  int first, second;
  uint32_t rest = unpack(a, &first), quotient = 0;
  const uint32_t divisor = unpack(b, &second);
  for (uint32_t bit = LEADING; bit; bit >>= 1, rest += rest) {
    if (rest >= divisor) rest -= divisor, quotient |= bit;
  }
  return sign | pack(quotient | (rest != 0), first - second + 127);
}

uint32_t __mspabi_fltulf(uint32_t a) { return pack(a, 157); }
uint32_t __mspabi_fltlif(uint32_t a) { return (a & SIGN) | pack(a & SIGN ? -a : a, 157); }

uint32_t __mspabi_fixful(uint32_t a) {
  const int exponent = (int)(magnitude(a) >> 23);
  return exponent < 127 ? 0 : exponent > 158 ? UINT32_MAX : (a << 8 | SIGN) >> (158 - exponent);
}

uint32_t __mspabi_fixfli(uint32_t a) { return a & SIGN ? -__mspabi_fixful(a) : __mspabi_fixful(a); }

/* Models keep indices and counts in 64 bits. */
uint32_t __mspabi_fltullf(uint64_t a) {
  int exponent = 157;
  for (; a > UINT32_MAX; exponent++) a = a >> 1 | (a & 1); /* as in `halved` */
  return pack((uint32_t)a, exponent);
}

uint32_t __mspabi_fltllif(uint64_t a) {
  return (int64_t)a < 0 ? SIGN | __mspabi_fltullf(-a) : __mspabi_fltullf(a);
}

uint64_t __mspabi_fixfull(uint32_t a) {
  const int exponent = (int)(magnitude(a) >> 23);
  if (exponent < 127) return 0;
  if (exponent > 190) return UINT64_MAX;
  return (uint64_t)(a << 8 | SIGN) << 32 >> (190 - exponent);
}

uint64_t __mspabi_fixflli(uint32_t a) { return a & SIGN ? -__mspabi_fixfull(a) : __mspabi_fixfull(a); }

/* The root's bits, one by one: each step doubles the remainder, and subtracts from it if it can. */
float sqrtf(float x) {
  union { float number; uint32_t bits; } both = {x};
  if (!magnitude(both.bits) || both.bits == INFINITE) return x;
  if (both.bits > INFINITE) return both.bits = NO_NUMBER, both.number;
  int exponent;
  uint32_t rest = unpack(both.bits, &exponent) >> 5, root = 0;
  if (!(exponent & 1)) rest += rest, exponent--;
  for (uint32_t bit = LEADING >> 5; bit; bit >>= 1, rest += rest) {
    if (rest >= root + root + bit) rest -= root + root + bit, root += bit;
  }
  both.bits = pack(root << 5 | (rest != 0), (exponent + 127) / 2);
  return both.number;
}
