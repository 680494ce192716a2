/* Writes an image into the free slot as it arrives, and finds its start again after a reset. */
#ifndef TINYMLAAS_SLOTS_DOWNLOAD_H
#define TINYMLAAS_SLOTS_DOWNLOAD_H

#include "agent_part.h"
#include "agent_state.h"

/* Takes up the image of which so many bytes were written before the reset. The trusted keys may have changed. */
INTERNAL void find_unfinished(struct tinymlaas_agent *agent, uint32_t written);

/* Records that a slot's image is no longer needed, and rescues its key lists. */
INTERNAL bool prepare_to_erase(struct tinymlaas_agent *agent, uint8_t slot);

/* Writes the first `bytes` of a buffer, after erasing the pages that they are the first to reach. */
INTERNAL bool write_to_slot(struct tinymlaas_agent *agent, uint8_t slot, uint32_t offset, uint8_t *buffer,
                            uint32_t bytes);

#endif
