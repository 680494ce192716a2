/* A part of agent.c; see agent_part.h. */
#include "resume.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

bool resume_adjust_offset(struct tinymlaas_transfer *transfer, struct piece *piece)
{
    enum { HEAD_BYTES = 8 };

    if (piece->offset != 0) {
        piece->offset += transfer->skipped;
        return false;
    }
    transfer->skipped = 0;
    if (piece->bytes < HEAD_BYTES || memcmp(piece->data, "TMLR", 4) != 0) {
        return false;
    }
    memcpy(&piece->offset, piece->data + 4, sizeof piece->offset);
    transfer->skipped = piece->offset - HEAD_BYTES;
    piece->data += HEAD_BYTES;
    piece->bytes -= HEAD_BYTES;
    return true;
}

#endif
