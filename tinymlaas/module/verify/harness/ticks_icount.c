/* Clock of Xtensa: the instruction counter of its debug option; see traps_xtensa.S. */
#include "port.h"

uint32_t tinymlaas_instructions(void);

struct ticks ticks_now(void) {
  const struct ticks since_last = {tinymlaas_instructions(), 0};
  return since_last;
}

struct ticks ticks_between(struct ticks from, struct ticks to) {
  (void)from;
  return to;
}
