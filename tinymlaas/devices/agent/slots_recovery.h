/* Lets a device do without its journal, which a new firmware may overwrite.
 *
 * An image that the device has dropped is replaced by a tombstone, so the slots hold only what may still run. */
#ifndef TINYMLAAS_SLOTS_RECOVERY_H
#define TINYMLAAS_SLOTS_RECOVERY_H

#include "agent_part.h"
#include "agent_state.h"
#include "slots_journal.h"

/* Replaces each image that the device has dropped by a tombstone, unless a thread still holds it. */
INTERNAL void erase_dropped_images(struct tinymlaas_agent *agent);

/* Rebuilds a record and writes it, unless there is neither a module nor a key list: the slots then still tell the
 * floor, and a later firmware may trust an image that this one does not. */
INTERNAL void begin_journal(struct tinymlaas_agent *agent, struct record *record);

#endif
