/* Clock of the ESP32-C3 and C6, which have neither mcycle nor minstret: Espressif's performance
 * counter. It has 32 bits and counts cycles here. */
#include "port.h"

#define WITH_CSRS(instructions) ".option push\n.option arch, +zicsr\n" instructions "\n.option pop"

void ticks_start(void) {
  /* mpcer: count cycles. mpcmr: enable the counter, and let it wrap instead of stopping. */
  __asm volatile(WITH_CSRS("csrwi 0x7e0, 1\ncsrwi 0x7e1, 1"));
}

struct ticks ticks_now(void) {
  struct ticks now = {0, 0};
  __asm volatile(WITH_CSRS("csrr %0, 0x7e2") : "=r"(now.fine)); /* mpccr */
  return now;
}

struct ticks ticks_between(struct ticks from, struct ticks to) {
  const struct ticks passed = {to.fine - from.fine, 0};
  return passed;
}
