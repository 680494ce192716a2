/* Many processors take a hundred cycles and more to multiply a subnormal number. */
#include <math.h>
#include <stddef.h>
#include <string.h>
#include "nn_compiler.h"

/* Replaces each of `count` floats by zero if its magnitude is below `tiny`. A NaN stays. */
NN_ALWAYS_INLINE void nn_flush(void *floats, size_t count, float tiny) {
  for (size_t i = 0; i < count; i++) {
    float x;
    memcpy(&x, (char *)floats + 4 * i, sizeof x);
    x = fabsf(x) < tiny ? 0.0f : x;
    memcpy((char *)floats + 4 * i, &x, sizeof x);
  }
}
