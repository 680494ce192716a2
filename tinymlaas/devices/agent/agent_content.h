/* Writes resources as text, TLV or links, and reads a written value. */
#ifndef TINYMLAAS_AGENT_CONTENT_H
#define TINYMLAAS_AGENT_CONTENT_H

#include "agent_part.h"
#include "agent_state.h"
#include "coap.h"

enum { TEXT = 0, LINKS = 40, OPAQUE = 42, TLV = 11542, DELTA = 65042 }; /* the last from the experimental range */

/* Takes a representation, of which the bytes from `begin` to `end` go into a message. */
struct sink {
    struct coap_writer *writer;
    uint32_t begin, end, bytes, digest;
};

/* Adds bytes to the representation, to its digest, and to the message if they are within its block. */
INTERNAL void write_to_sink(struct sink *sink, const void *data, uint32_t bytes);

/* Writes a link, after a comma unless it is the first. */
INTERNAL void put_link(struct sink *sink, const uint16_t *path, uint32_t segments);

/* Writes what a path holds; returns the code of the answer. `format` is the one asked for, and becomes the one used. */
INTERNAL uint8_t read_path(const struct tinymlaas_agent *agent, struct sink *sink, const uint16_t *path,
                           uint8_t segments, uint16_t *format);

/* Ends a message with the `bytes` that a path holds: all, or one block if that is asked for or they are too many
 * (RFC 7959, 2.4). */
INTERNAL uint8_t put_content(const struct tinymlaas_agent *agent, struct coap_writer *writer, const uint16_t *path,
                             uint8_t segments, uint16_t format, uint32_t bytes, struct coap_block block);

/* Finds the bytes of a single value, written as text or as TLV. */
INTERNAL const uint8_t *find_single_value(const struct coap_message *message, uint32_t *bytes);

#endif
