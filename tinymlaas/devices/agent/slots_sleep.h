/* Keeps a copy of the whole agent in retained RAM, so that a wake goes on where the device fell asleep.
 *
 * The agent does not know when the firmware will sleep, so it renews the copy at the end of each call. The copy is
 * void while flash is written and while a module runs: a reset there is never taken for a wake. */
#ifndef TINYMLAAS_SLOTS_SLEEP_H
#define TINYMLAAS_SLOTS_SLEEP_H

#include "agent_part.h"
#include "agent_state.h"

/* Leaves out spaces. `text` may be null. */
INTERNAL uint32_t digest_text(uint32_t digest, const char *text);

/* Makes the next start an ordinary reset, until the copy is renewed. */
INTERNAL void invalidate_state(const struct tinymlaas_agent *agent);

/* Call it before flash is changed. No thread renews the copy then, until the agent's thread calls slots_retain.
 * Returns whether flash may be changed. */
INTERNAL bool begin_writing(struct tinymlaas_agent *agent);

/* Renews the copy. It stays invalid while flash is written or a module runs. */
INTERNAL void retain_state(const struct tinymlaas_agent *agent);

/* Takes over the copy, and returns true, if this start is a wake and the copy is whole. */
INTERNAL bool restore_state(struct tinymlaas_agent *agent);

#endif
