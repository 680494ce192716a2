/* Measures one call without its stack, whose end only the firmware knows. */
#include "port.h"

void measure(measured_call call, struct measurement *result) {
  const struct ticks before = ticks_now();
  result->status = call();
  result->ticks = ticks_between(before, ticks_now());
  result->status = ignore_not_finite(result->status);
  result->stack = UINT32_MAX; /* not known */
}
