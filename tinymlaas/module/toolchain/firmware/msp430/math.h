/* A minimal math.h for modules. Only expf, logf, sqrtf and tanhf are defined here: a module that
 * calls another function is linked by its user, with the vendor's C library. */
#ifndef TINYMLAAS_MATH_H
#define TINYMLAAS_MATH_H
#define INFINITY __builtin_inff()
#define NAN __builtin_nanf("")
#define ONE(name) float name##f(float); double name(double);
#define TWO(name) float name##f(float, float); double name(double, double);
ONE(acos) ONE(acosh) ONE(asin) ONE(asinh) ONE(atan) ONE(atanh) ONE(cbrt) ONE(ceil) ONE(cos) ONE(cosh)
ONE(erf) ONE(exp) ONE(exp2) ONE(expm1) ONE(fabs) ONE(floor) ONE(log) ONE(log10) ONE(log1p) ONE(log2)
ONE(rint) ONE(round) ONE(sin) ONE(sinh) ONE(sqrt) ONE(tan) ONE(tanh) ONE(trunc)
TWO(atan2) TWO(copysign) TWO(fmod) TWO(hypot) TWO(nextafter) TWO(pow)
#undef ONE
#undef TWO
#endif
