/* Updates that send only what differs from the module in use. */
#ifndef TINYMLAAS_DELTA_H
#define TINYMLAAS_DELTA_H

#include "agent_state.h"

/* Takes the next `bytes` of a delta, and puts the image that it describes into the open slot. False if that has
 * ended the update; `result` says why. */
bool delta_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool first, bool more);

#endif
