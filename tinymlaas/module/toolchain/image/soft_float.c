/* Products and quotients for Armv6-M (Arm's run-time ABI, 4.1.2), rounded to nearest as IEEE 754 says. Those of
 * libgcc jump through tables of addresses. */
#include <stdbool.h>
#include <stdint.h>

#define ARITHMETIC(word, FRACTION, BIAS, multiply, divide)                                                     \
    enum { word##_TOP = FRACTION + 2 }; /* of digits, below which come a bit to round by and a sticky one */   \
    static const word word##_SIGN = (word)1 << (8 * sizeof(word) - 1);                                         \
    static const word word##_INFINITE = (word)(2 * BIAS + 1) << FRACTION;                                      \
    static const word word##_NO_NUMBER = (word)(4 * BIAS + 3) << (FRACTION - 1);                               \
                                                                                                               \
    /* Turns a finite size above 0 into its digits, with the first at bit FRACTION; returns its exponent. */   \
    static int word##_unpack(word *size)                                                                       \
    {                                                                                                          \
        int exponent = *size >> FRACTION != 0 ? (int)(*size >> FRACTION) : 1;                                  \
        for (*size -= (word)(exponent - 1) << FRACTION; *size >> FRACTION == 0; *size <<= 1) {                 \
            exponent--;                                                                                        \
        }                                                                                                      \
        return exponent;                                                                                       \
    }                                                                                                          \
                                                                                                               \
    static word word##_pack(word digits, int exponent)                                                         \
    {                                                                                                          \
        for (; digits >> (word##_TOP + 1) != 0 || (exponent < 1 && digits > 1); exponent++) {                  \
            digits = digits >> 1 | (digits & 1);                                                               \
        }                                                                                                      \
        if (exponent < 1 || exponent > 2 * BIAS) {                                                             \
            return exponent < 1 ? 0 : word##_INFINITE;                                                         \
        }                                                                                                      \
        return ((word)(exponent - 1) << FRACTION) + ((digits + 1 + (digits >> 2 & 1)) >> 2);                   \
    }                                                                                                          \
                                                                                                               \
    word multiply(word x, word y)                                                                              \
    {                                                                                                          \
        word sign = (x ^ y) & word##_SIGN, a = x & ~word##_SIGN, b = y & ~word##_SIGN;                         \
        if (a > word##_INFINITE || b > word##_INFINITE) {                                                      \
            return word##_NO_NUMBER;                                                                           \
        }                                                                                                      \
        if (a == word##_INFINITE || b == word##_INFINITE) {                                                    \
            return a == 0 || b == 0 ? word##_NO_NUMBER : sign | word##_INFINITE;                               \
        }                                                                                                      \
        if (a == 0 || b == 0) {                                                                                \
            return sign;                                                                                       \
        }                                                                                                      \
        int exponent = word##_unpack(&a) + word##_unpack(&b) - BIAS;                                           \
        return sign | word##_pack(word##_product(a, b), exponent);                                             \
    }                                                                                                          \
                                                                                                               \
    word divide(word x, word y)                                                                                \
    {                                                                                                          \
        word sign = (x ^ y) & word##_SIGN, a = x & ~word##_SIGN, b = y & ~word##_SIGN, digits = 0;             \
        if (a > word##_INFINITE || b > word##_INFINITE || (a == b && (a == 0 || a == word##_INFINITE))) {      \
            return word##_NO_NUMBER;                                                                           \
        }                                                                                                      \
        if (a == 0 || b == 0 || a == word##_INFINITE || b == word##_INFINITE) {                                \
            return a < b ? sign : sign | word##_INFINITE;                                                      \
        }                                                                                                      \
        int exponent = word##_unpack(&a) - word##_unpack(&b) + BIAS - 1;                                       \
        for (int i = 0; i < word##_TOP + 2; i++, a <<= 1) {                                                    \
            bool fits = a >= b;                                                                                \
            digits = digits << 1 | fits;                                                                       \
            a -= fits ? b : 0;                                                                                 \
        }                                                                                                      \
        return sign | word##_pack(digits | (a != 0), exponent);                                                \
    }

/* The product of digits, with its first at bit FRACTION + 2 or one above, and the last set if any was cut off. */

static inline uint32_t uint32_t_product(uint32_t a, uint32_t b)
{
    uint32_t low = (a & 0xfff) * (b & 0xfff);
    uint32_t middle = (a >> 12) * (b & 0xfff) + (a & 0xfff) * (b >> 12) + (low >> 12);

    return (((a >> 12) * (b >> 12) << 3) + (middle >> 9)) | ((low & 0xfff) != 0 || (middle & 0x1ff) != 0);
}

static inline uint64_t uint64_t_product(uint64_t a, uint64_t b)
{
    const uint64_t part = (1u << 27) - 1;
    uint64_t low = (a & part) * (b & part);
    uint64_t middle = (a >> 27) * (b & part) + (a & part) * (b >> 27) + (low >> 27);

    return (((a >> 27) * (b >> 27) << 4) + (middle >> 23)) | ((low & part) != 0 || (middle & 0x7fffff) != 0);
}

/* Without an FPU a float is passed as the integer with its bits. */
ARITHMETIC(uint32_t, 23, 127, __aeabi_fmul, __aeabi_fdiv)
ARITHMETIC(uint64_t, 52, 1023, __aeabi_dmul, __aeabi_ddiv)
