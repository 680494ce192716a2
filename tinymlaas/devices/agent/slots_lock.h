/* Keeps other threads out, where the port has any. */
#ifndef TINYMLAAS_SLOTS_LOCK_H
#define TINYMLAAS_SLOTS_LOCK_H

#include "agent_part.h"
#include "agent_state.h"

/* Begins a few instructions that no other thread may interleave with. Locks do not nest. */
INTERNAL void lock(const struct tinymlaas_agent *agent);

/* Lets the other threads in again. */
INTERNAL void unlock(const struct tinymlaas_agent *agent);

#endif
