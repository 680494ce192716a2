/* How an interrupted package goes on, for every transport: the agent's own CoAP, and Zephyr's LwM2M engine.
 *
 * The server reads how many bytes the device holds, and their CRC-32 (resource 31). If they are the start of its
 * package, it sends the rest as a package of its own: "TMLR", that number in 4 bytes, and the bytes that follow.
 * The blocks of the rest are numbered from 0, because Zephyr's engine takes no transfer that begins elsewhere. */
#ifndef TINYMLAAS_RESUME_H
#define TINYMLAAS_RESUME_H

#include "agent_part.h"
#include "agent_state.h"

/* A part of an opaque value that the server writes. */
struct piece {
    uint32_t offset;
    const uint8_t *data;
    uint32_t bytes;
    bool more;
};

/* Makes the offset of a piece count from the start of the whole package. Returns true if it begins a rest. */
INTERNAL bool resume_adjust_offset(struct tinymlaas_transfer *transfer, struct piece *piece);

#endif
