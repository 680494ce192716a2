/* Clock in Unicorn: the 64-bit count of instructions that its script shows at COUNTER_BASE. */
#include "port.h"

#define COUNTER ((volatile uint32_t *)COUNTER_BASE)

void ticks_start(void) {}

/* The count changes only between blocks of code, so its halves match. */
struct ticks ticks_now(void) {
  const struct ticks now = {COUNTER[0], COUNTER[1]};
  return now;
}

struct ticks ticks_between(struct ticks from, struct ticks to) {
  const struct ticks passed = {to.fine - from.fine, to.coarse - from.coarse - (to.fine < from.fine)};
  return passed;
}
