/* The rest of math.h that modules call. A C library's functions keep errno in RAM and their tables at fixed
 * addresses; these are compiled with the image, and so move with it.
 *
 * Each float function is within two units in the last place. Those that networks call for every element compute in
 * float; the others round the result of the double function, which is slow on a core without a double FPU. */
#include <stdbool.h>
#include <stdint.h>

#define COUNT(table) (int)(sizeof table / sizeof *table)
#define INFINITE __builtin_inf()
#define NO_NUMBER __builtin_nan("")
#define PI 3.14159265358979323846
#define LN_2 0.69314718055994530942
#define LN_2_HIGH 0x1.62e42feep-1 /* short, so that its multiples are exact */
#define LN_2_LOW 0x1.a39ef35793c76p-33

#if defined(__x86_64__) || defined(__aarch64__) || (defined(__ARM_FP) && __ARM_FP & 8)
#define HAS_DOUBLE_ROOT
#endif
#if defined(HAS_DOUBLE_ROOT) || defined(__ARM_FP)
#define HAS_FLOAT_ROOT
#endif

union wide {
    double number;
    uint64_t word;
};

union narrow {
    float number;
    uint32_t word;
};

float expf(float x);

/* What is exact, for both types. From `whole` on all numbers are integers, so adding it rounds. */
#define EXACT(type, f, bits, whole)                                                                    \
    type fabs##f(type x) { return __builtin_fabs##f(x); }                                              \
    type copysign##f(type x, type y) { return __builtin_copysign##f(x, y); }                           \
    type fmax##f(type x, type y) { return x < y || x != x ? y : x; }                                   \
    type fmin##f(type x, type y) { return x > y || x != x ? y : x; }                                   \
    type rint##f(type x) { return fabs##f(x) < whole ? copysign##f(fabs##f(x) + whole - whole, x) : x; } \
    type nearbyint##f(type x) { return rint##f(x); }                                                   \
    type floor##f(type x) { return rint##f(x) > x ? rint##f(x) - 1 : rint##f(x); }                     \
    type ceil##f(type x) { return -floor##f(-x); }                                                     \
    type trunc##f(type x) { return copysign##f(floor##f(fabs##f(x)), x); }                             \
    type round##f(type x)                                                                              \
    {                                                                                                  \
        type below = floor##f(fabs##f(x));                                                             \
        return copysign##f(fabs##f(x) - below >= (type)0.5 ? below + 1 : below, x);                    \
    }                                                                                                  \
    type nextafter##f(type x, type y)                                                                  \
    {                                                                                                  \
        union bits next = {x == 0 ? copysign##f(0, y) : x};                                            \
        next.word = x == 0 || (x < y) == (x > 0) ? next.word + 1 : next.word - 1;                      \
        return x != x ? x : y != y || x == y ? y : next.number;                                        \
    }

EXACT(float, f, narrow, 0x1p23f)
EXACT(double, , wide, 0x1p52)

static bool is_finite(double x)
{
    return fabs(x) < INFINITE;
}

static double power_of_two(int n)
{
    return (union wide){.word = (uint64_t)(n + 1023) << 52}.number;
}

double ldexp(double x, int n)
{
    n = n > 2200 ? 2200 : n < -2200 ? -2200 : n;
    for (; n > 1000; n -= 1000) {
        x *= 0x1p1000;
    }
    for (; n < -1000; n += 900) {
        x *= 0x1p-900;
    }
    return x * power_of_two(n);
}

/* A finite x above 0 is the result, from 2^52 to below 2^53, times 2^(*exponent - 52). */
static uint64_t split(double x, int *exponent)
{
    bool tiny = x < 0x1p-1022;
    uint64_t word = (union wide){tiny ? x * 0x1p64 : x}.word;

    *exponent = (int)(word >> 52) - 1023 - (tiny ? 64 : 0);
    return (word & 0xfffffffffffffu) | 1ull << 52;
}

double fmod(double x, double y)
{
    double rest = fabs(x), size = fabs(y);
    int low, high;

    if (!is_finite(x) || !(size > 0)) {
        return NO_NUMBER;
    }
    while (rest >= size) { /* long division: each difference is exact */
        bool less = split(rest, &high) < split(size, &low);
        rest -= ldexp(size, high - low - less);
    }
    return copysign(rest, x);
}

double sqrt(double x)
{
#ifdef HAS_DOUBLE_ROOT
    return __builtin_sqrt(x);
#else
    uint64_t rest, root = 0;
    int exponent;

    if (!(x > 0) || !is_finite(x)) {
        return x < 0 ? NO_NUMBER : x;
    }
    rest = split(x, &exponent);
    rest <<= 1 + (exponent & 1);
    for (uint64_t bit = 1ull << 53; bit != 0; bit >>= 1, rest <<= 1) { /* digit by digit, and one to round by */
        if (rest >= 2 * root + bit) {
            rest -= 2 * root + bit;
            root += bit;
        }
    }
    return (union wide){.word = ((root + 1) >> 1) + ((uint64_t)((exponent >> 1) + 1022) << 52)}.number;
#endif
}

float sqrtf(float x)
{
#ifdef HAS_FLOAT_ROOT
    return __builtin_sqrtf(x);
#else
    return (float)sqrt(x);
#endif
}

/* The sum of z^k / (first + k step)! */
static double by_factorials(double z, int first, int step)
{
    static const double INVERSES[] = {
        1.0, 1.0, 1.0 / 2, 1.0 / 6, 1.0 / 24, 1.0 / 120, 1.0 / 720, 1.0 / 5040, 1.0 / 40320, 1.0 / 362880,
        1.0 / 3628800, 1.0 / 39916800, 1.0 / 479001600, 1.0 / 6227020800, 1.0 / 87178291200, 1.0 / 1307674368000,
        1.0 / 20922789888000, 1.0 / 355687428096000,
    };
    double sum = 0;

    for (int k = step == 1 ? 13 : 16 + first; k >= first; k -= step) {
        sum = sum * z + INVERSES[k];
    }
    return sum;
}

/* The sum of z^k / (2 k + 1), for a z of at most 0.04 in size. */
static double by_odd_numbers(double z)
{
    static const double INVERSES[] = {
        1.0, 1.0 / 3, 1.0 / 5, 1.0 / 7, 1.0 / 9, 1.0 / 11, 1.0 / 13, 1.0 / 15, 1.0 / 17, 1.0 / 19, 1.0 / 21,
    };
    double sum = 0;

    for (int k = COUNT(INVERSES); k-- > 0;) {
        sum = sum * z + INVERSES[k];
    }
    return sum;
}

double exp(double x)
{
    double n = rint(x * (1 / LN_2));

    if (!(fabs(x) < 750)) {
        return x < 0 ? 0 : x * INFINITE;
    }
    return ldexp(by_factorials(x - n * LN_2_HIGH - n * LN_2_LOW, 0, 1), (int)n);
}

double expm1(double x)
{
    return fabs(x) < 0.35 ? x * by_factorials(x, 1, 1) : exp(x) - 1;
}

double exp2(double x)
{
    return fabs(x) < 1100 ? ldexp(exp((x - rint(x)) * LN_2), (int)rint(x)) : exp(x);
}

/* ln x is the result plus *exponent ln 2. With m near 1, ln m = 2 atanh((m - 1) / (m + 1)). */
static double log_near_one(double x, int *exponent)
{
    double m, s;

    *exponent = 0;
    if (!(x > 0) || !is_finite(x)) {
        return x == 0 ? -INFINITE : x < 0 ? NO_NUMBER : x;
    }
    m = (union wide){.word = split(x, exponent) | 1023ull << 52}.number;
    if (m > 1.4142) {
        m *= 0.5;
        ++*exponent;
    }
    s = (m - 1) / (m + 1);
    return 2 * s * by_odd_numbers(s * s);
}

double log(double x)
{
    int exponent;
    double rest = log_near_one(x, &exponent);

    return rest + exponent * LN_2_LOW + exponent * LN_2_HIGH;
}

double log2(double x)
{
    int exponent;
    double rest = log_near_one(x, &exponent);

    return rest * (1 / LN_2) + exponent;
}

double log10(double x)
{
    return log(x) * 0.43429448190325182765;
}

double log1p(double x)
{
    double sum = 1 + x; /* the quotient makes up for what this has rounded away */

    return sum == 1 || sum == INFINITE ? x : log(sum) * (x / (sum - 1));
}

double pow(double x, double y)
{
    bool whole = y == rint(y), odd = whole && y * 0.5 != rint(y * 0.5);
    double size = fabs(x), result = 1;

    if (y == 0 || x == 1 || (x == -1 && fabs(y) == INFINITE)) {
        return 1;
    }
    if (x < 0 && !whole && is_finite(x)) {
        return NO_NUMBER;
    }
    if (whole && y > 0 && y <= 64) { /* exact where the result can be: integers are raised this way too */
        for (int n = (int)y; n != 0; n >>= 1, size *= size) {
            result = n & 1 ? result * size : result;
        }
    } else {
        result = exp2(y * log2(size));
    }
    return odd ? copysign(result, x) : result;
}

double cbrt(double x)
{
    double root = exp2(log2(fabs(x)) / 3);

    return x == 0 || !is_finite(x) ? x : copysign(root + (fabs(x) / (root * root) - root) / 3, x);
}

double hypot(double x, double y)
{
    double large = fabs(x) > fabs(y) ? fabs(x) : fabs(y), ratio = (fabs(x) > fabs(y) ? y : x) / large;

    if (fabs(x) == INFINITE || fabs(y) == INFINITE || (x == 0 && y == 0)) {
        return x == 0 && y == 0 ? 0 : INFINITE;
    }
    return large * sqrt(1 + ratio * ratio);
}

/* Returns what is left of a size after the nearest multiple of pi / 2, and that multiple modulo 4. Only the digits of
 * 2 / pi that bear on these are multiplied (Payne and Hanek, "Radian reduction for trigonometric functions"). */
static double reduced(double size, uint32_t *quarter)
{
    static const uint32_t DIGITS[] = { /* two words before the point */
        0x00000000, 0x00000000, 0xa2f9836e, 0x4e441529, 0xfc2757d1, 0xf534ddc0, 0xdb629599, 0x3c439041,
        0xfe5163ab, 0xdebbc561, 0xb7246e3a, 0x424dd2e0, 0x06492eea, 0x09d1921c, 0xfe1deb1c, 0xb129a73e,
        0xe88235f5, 0x2ebb4484, 0xe99c7026, 0xb45f7e41, 0x3991d639, 0x835339f4, 0x9c845f8b, 0xbdf9283b,
        0x1ff897ff, 0xde05980f, 0xef2f118b, 0x5a0a6d1f, 0x6d367ecf, 0x27cb09b7, 0x4f463f66, 0x9e5fea2d,
        0x7527bac7, 0xebe5f17b, 0x3d0739f7, 0x8a5292ea, 0x6bfb5fb1, 0x1f8d5d08, 0x56033046,
    };
    uint32_t product[5] = {0}; /* least significant first; the top two bits are before the point */
    uint32_t flip, place;
    uint64_t digits;
    double rest = 0;
    int exponent;

    *quarter = 0;
    if (size < PI / 4 || !is_finite(size)) {
        return size < 1 ? size : NO_NUMBER;
    }
    digits = split(size, &exponent);
    place = (uint32_t)(exponent + 10);
    for (uint32_t half = 0; half < 2; half++, digits >>= 32) {
        uint64_t carry = 0;
        for (uint32_t i = 0; i + half < 5; i++, carry >>= 32) {
            const uint32_t *at = DIGITS + place / 32 + 4 - i;
            uint32_t word = (uint32_t)(((uint64_t)at[0] << 32 | at[1]) >> (32 - place % 32));
            carry += (uint64_t)word * (uint32_t)digits + product[i + half];
            product[i + half] = (uint32_t)carry;
        }
    }
    *quarter = (product[4] + (1u << 29)) >> 30;
    flip = product[4] >> 29 & 1 ? ~0u : 0;
    for (uint32_t i = 0; i < 5; i++) {
        rest = rest * 0x1p-32 + ((product[i] ^ flip) & (i == 4 ? 0x3fffffffu : ~0u));
    }
    return rest * (flip ? -0x1p-31 * PI : 0x1p-31 * PI);
}

/* The sine of a size plus so many quarters of a turn. */
static double turned(double size, uint32_t quarters)
{
    uint32_t quarter;
    double r = reduced(size, &quarter), value;

    quarter += quarters;
    value = quarter & 1 ? by_factorials(-r * r, 0, 2) : r * by_factorials(-r * r, 1, 2);
    return quarter & 2 ? -value : value;
}

double sin(double x) { return turned(fabs(x), __builtin_signbit(x) ? 2 : 0); }
double cos(double x) { return turned(fabs(x), 1); }
double tan(double x) { return sin(x) / cos(x); }

double atan(double x)
{
    bool steep = fabs(x) > 1;
    double t = steep ? 1 / fabs(x) : fabs(x), times = 1;

    for (; t > 0.2; times *= 2) { /* halves the angle */
        t /= 1 + sqrt(1 + t * t);
    }
    t *= times * by_odd_numbers(-t * t);
    return copysign(steep ? PI / 2 - t : t, x);
}

double atan2(double y, double x)
{
    double angle = y == 0 && x == x ? 0 : fabs(x) == fabs(y) ? PI / 4 : atan(fabs(y / x));

    return copysign(__builtin_signbit(x) ? PI - angle : angle, y);
}

double asin(double x) { return atan2(x, sqrt((1 - x) * (1 + x))); }
double acos(double x) { return atan2(sqrt((1 - x) * (1 + x)), x); }
double atanh(double x) { return copysign(0.5 * log1p(2 * fabs(x) / (1 - fabs(x))), x); }

double cosh(double x)
{
    double root = exp(fabs(x) * 0.5); /* e^x overflows sooner than its half */

    return 0.5 * root * root + 0.5 / (root * root);
}

double sinh(double x)
{
    double grown = expm1(fabs(x));

    return copysign(fabs(x) > 20 ? cosh(x) : 0.5 * (grown + grown / (grown + 1)), x);
}

double tanh(double x)
{
    double grown = expm1(2 * fabs(x));

    return copysign(fabs(x) > 20 ? 1 : grown / (grown + 2), x);
}

double asinh(double x)
{
    return copysign(fabs(x) > 1e9 ? log(fabs(x)) + LN_2 : log1p(fabs(x) + x * x / (1 + sqrt(1 + x * x))), x);
}

double acosh(double x)
{
    return x < 1 ? NO_NUMBER : x > 1e9 ? log(x) + LN_2 : log1p(x - 1 + sqrt((x - 1) * (x + 1)));
}

/* Abramowitz and Stegun, 7.1.6: a series whose terms all have one sign. */
double erf(double x)
{
    double sum = x, term = x;

    if (!(fabs(x) < 6)) {
        return x != x ? x : copysign(1, x);
    }
    for (int odd = 3; fabs(term) > fabs(sum) * 1e-17; odd += 2) {
        term *= 2 * x * x / odd;
        sum += term;
    }
    return 1.12837916709551257390 * exp(-x * x) * sum;
}

/* Polynomials fitted by least squares: erf(x) / x - 1 in x^2, and ln(1 - erf(x)) in x - 1. */
float erff(float x)
{
    static const float NEAR[] = {
        7.88249707e-05f, -0.000801885498f, 0.00518931194f, -0.0268543288f, 0.112835975f, -0.376126269f, 0.128379166f,
    };
    static const float FAR[] = {
        0.000153278281f, -0.00170857261f, 0.0097411331f, -0.0414192244f, -0.84313674f, -2.63896543f, -1.84960553f,
    };
    float size = fabsf(x), t = size < 1 ? x * x : size - 1, sum = 0;
    const float *factors = size < 1 ? NEAR : FAR;

    for (int i = 0; i < COUNT(NEAR); i++) {
        sum = sum * t + factors[i];
    }
    return size < 1 ? x + x * sum : copysignf(size >= 4 ? 1 : 1 - expf(sum), x);
}

#define ROUNDED(name) \
    float name##f(float x) { return (float)name(x); }
#define ROUNDED_OF_TWO(name, type) \
    float name##f(float x, type y) { return (float)name(x, y); }

ROUNDED(acos) ROUNDED(acosh) ROUNDED(asin) ROUNDED(asinh) ROUNDED(atan) ROUNDED(atanh) ROUNDED(cbrt) ROUNDED(cos)
ROUNDED(cosh) ROUNDED(exp2) ROUNDED(expm1) ROUNDED(log10) ROUNDED(log1p) ROUNDED(log2) ROUNDED(sin) ROUNDED(sinh)
ROUNDED(tan)
ROUNDED_OF_TWO(atan2, float) ROUNDED_OF_TWO(fmod, float) ROUNDED_OF_TWO(hypot, float) ROUNDED_OF_TWO(ldexp, int)
ROUNDED_OF_TWO(pow, float)

/* gcc joins a sine and a cosine of one angle into these. */
void sincos(double x, double *sine, double *cosine) { *sine = sin(x), *cosine = cos(x); }
void sincosf(float x, float *sine, float *cosine) { *sine = sinf(x), *cosine = cosf(x); }
