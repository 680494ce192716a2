/* Run-time library for clang's MSP430 code: memory functions, EABI integer helpers (TI SLAA534,
 * section 6). Nothing here may use the operation that it defines. */
#include <stdint.h>
#include <string.h>

__attribute__((no_builtin)) void *memmove(void *to, const void *from, size_t size) {
  uint8_t *target = to;
  const uint8_t *source = from;
  if (target > source) {
    while (size--) target[size] = source[size];
  } else {
    while (size--) *target++ = *source++;
  }
  return to;
}

void *memcpy(void *to, const void *from, size_t size) __attribute__((alias("memmove")));

__attribute__((no_builtin)) void *memset(void *to, int value, size_t size) {
  for (uint8_t *target = to; size--;) *target++ = (uint8_t)value;
  return to;
}

/* A small negative factor has few bits once both are negated. */
#define MULTIPLY(name, bits)                                \
  uint##bits##_t name(uint##bits##_t a, uint##bits##_t b) { \
    uint##bits##_t sum = 0;                                 \
    if ((int##bits##_t)b < 0) a = -a, b = -b;               \
    for (; b; b >>= 1, a += a) {                            \
      if (b & 1) sum += a;                                  \
    }                                                       \
    return sum;                                             \
  }
MULTIPLY(__mspabi_mpyi, 16)
MULTIPLY(__mspabi_mpyl, 32)
MULTIPLY(tinymlaas_multiply64, 64)

static __attribute__((noinline)) uint32_t divide(uint32_t a, uint32_t b, int remainder) {
  uint32_t bit = 1, quotient = 0;
  for (; b < a && (int32_t)b > 0; b += b) bit += bit;
  for (; bit; bit >>= 1, b >>= 1) {
    if (a >= b) a -= b, quotient |= bit;
  }
  return remainder ? a : quotient;
}

static uint32_t negated_if(int negative, uint32_t a) { return negative ? -a : a; }
static uint32_t magnitude(int32_t a) { return negated_if(a < 0, (uint32_t)a); }

uint32_t __mspabi_divul(uint32_t a, uint32_t b) { return divide(a, b, 0); }
uint32_t __mspabi_remul(uint32_t a, uint32_t b) { return divide(a, b, 1); }
uint16_t __mspabi_divu(uint16_t a, uint16_t b) { return (uint16_t)divide(a, b, 0); }
uint16_t __mspabi_remu(uint16_t a, uint16_t b) { return (uint16_t)divide(a, b, 1); }

int32_t __mspabi_divli(int32_t a, int32_t b) {
  return (int32_t)negated_if((a ^ b) < 0, divide(magnitude(a), magnitude(b), 0));
}

int32_t __mspabi_remli(int32_t a, int32_t b) {
  return (int32_t)negated_if(a < 0, divide(magnitude(a), magnitude(b), 1));
}

int16_t __mspabi_divi(int16_t a, int16_t b) { return (int16_t)__mspabi_divli(a, b); }
int16_t __mspabi_remi(int16_t a, int16_t b) { return (int16_t)__mspabi_remli(a, b); }

/* The count is volatile so that the loop does not become a shift again. */
#define SHIFT(name, type, step)         \
  type name(type a, volatile int count) { \
    while (count--) a step 1;           \
    return a;                           \
  }
SHIFT(__ashldi3, uint64_t, <<=)
SHIFT(__ashrdi3, int64_t, >>=)
SHIFT(__lshrdi3, uint64_t, >>=)
