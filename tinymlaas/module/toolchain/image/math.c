/* The libm functions that modules call, without lookup tables: a C library's tables need fixed addresses.
 * Each is within two units in the last place of the true value. */
#include <stdint.h>

union bits {
    uint32_t word;
    float number;
};

/* 2^n, n from -126 to 127 */
static float power_of_two(int32_t n)
{
    return (union bits){.word = (uint32_t)(n + 127) << 23}.number;
}

/* e^x = 2^n e^r, where |r| is at most ln(2) / 2; the polynomial is Cephes' (S. L. Moshier), as are its constants. */
float expf(float x)
{
    if (!(x > -103.972084f)) {
        return x != x ? x : 0.0f;
    }
    if (x > 88.72283f) {
        return __builtin_inff();
    }
    float scaled = x * 1.44269504f;
    int32_t n = (int32_t)(scaled + (scaled < 0.0f ? -0.5f : 0.5f));
    float r = x - (float)n * 0.693359375f;
    r += (float)n * 2.12194440e-4f;
    float sum = 1.9875691500e-4f;
    sum = sum * r + 1.3981999507e-3f;
    sum = sum * r + 8.3334519073e-3f;
    sum = sum * r + 4.1665795894e-2f;
    sum = sum * r + 1.6666665459e-1f;
    sum = sum * r + 5.0000001201e-1f;
    sum = sum * r * r + r + 1.0f;
    return sum * power_of_two(n / 2) * power_of_two(n - n / 2);
}

float tanhf(float x)
{
    float size = x < 0.0f ? -x : x;
    float result;

    if (size < 0.625f) { /* Cephes' polynomial, where the quotient below would lose digits */
        float square = x * x;
        float sum = -5.70498872745e-3f;
        sum = sum * square + 2.06390887954e-2f;
        sum = sum * square - 5.37397155531e-2f;
        sum = sum * square + 1.33314422036e-1f;
        sum = sum * square - 3.33332819422e-1f;
        return sum * square * x + x;
    }
    result = size > 9.1f ? 1.0f : 1.0f - 2.0f / (expf(2.0f * size) + 1.0f);
    return x < 0.0f ? -result : x != x ? x : result;
}

float logf(float x)
{
    int tiny = x < 0x1p-126f;
    uint32_t word = (union bits){.number = tiny ? x * 0x1p32f : x}.word + (0x3f800000 - 0x3f3504f3); /* 1 / sqrt(2) */
    float exponent = (float)((int32_t)(word >> 23) - 127 - (tiny ? 32 : 0));
    float f = (union bits){.word = (word & 0x7fffff) + 0x3f3504f3}.number - 1, s = f / (2 + f), z = s * s;
    float beyond = z * (2.0f / 3 + z * (2.0f / 5 + z * (2.0f / 7 + z * (2.0f / 9))));

    if (!(x > 0) || x == __builtin_inff()) {
        return x == 0 ? -__builtin_inff() : x < 0 ? __builtin_nanf("") : x;
    }
    /* 2 s = f - s f, so that the largest term is exact */
    return exponent * -2.12194440e-4f - s * (f - beyond) + f + exponent * 0.693359375f;
}
