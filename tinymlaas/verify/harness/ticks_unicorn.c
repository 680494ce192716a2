/* Clock in Unicorn: the 64-bit count of instructions that its script shows at COUNTER_BASE. */
#include "port.h"

#define COUNTER ((volatile uint32_t *)COUNTER_BASE)

void ticks_start(void) {}

struct ticks ticks_now(void) {
  struct ticks now;
  do {
    now.coarse = COUNTER[1];
    now.fine = COUNTER[0];
  } while (now.coarse != COUNTER[1]); /* the lower half wrapped in between */
  return now;
}

struct ticks ticks_between(struct ticks from, struct ticks to) {
  const struct ticks passed = {to.fine - from.fine, to.coarse - from.coarse - (to.fine < from.fine)};
  return passed;
}
