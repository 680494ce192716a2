#include <stdint.h>
#include "nn_compiler.h"

/* Copies a constant from an AVR's flash to `to`, for a kernel that reads only RAM. */
NN_SHARED const void *nn_fetch(void *to, const NN_FLASH void *from, unsigned bytes) {
  for (unsigned i = 0; i < bytes; i++) ((uint8_t *)to)[i] = ((const NN_FLASH uint8_t *)from)[i];
  return to;
}
