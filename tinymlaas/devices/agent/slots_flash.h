/* Reads, erases and writes flash through the port. */
#ifndef TINYMLAAS_SLOTS_FLASH_H
#define TINYMLAAS_SLOTS_FLASH_H

#include "agent_part.h"
#include "agent_state.h"

enum { RECORD_BYTES = 32 }; /* what every agent writes of a journal's record */
enum { LINKED_RECORD_BYTES = 44 }; /* and what one for weights writes */

/* Tells whether stored bytes are whole, and proves nothing. */
INTERNAL uint32_t checksum(const void *data, uint32_t bytes);

/* Whether these bytes can be read without a fault. With ECC, a write that was cut short cannot. */
INTERNAL bool is_readable(const struct tinymlaas_port *port, const void *address, uint32_t bytes);

/* Erases whole pages; returns whether that has succeeded. */
INTERNAL bool erase_flash(const struct tinymlaas_port *port, const uint8_t *address, uint32_t bytes);

/* Rounds up to a multiple of the bytes that the flash writes at once. */
INTERNAL uint32_t round_to_units(const struct tinymlaas_port *port, uint32_t bytes);

/* Writes `bytes` of a buffer that has room to fill up the last unit, and reads them back: worn flash may not tell. */
INTERNAL bool write_and_verify(const struct tinymlaas_port *port, const uint8_t *address, uint8_t *buffer,
                               uint32_t bytes);

/* Returns how much of a slot is erased at once. */
INTERNAL uint32_t slot_page_bytes(const struct tinymlaas_port *port);

/* Returns the distance between two records. */
INTERNAL uint32_t record_stride(const struct tinymlaas_port *port);

/* What cannot be read counts as used: it may be a write that was cut short. */
INTERNAL bool is_erased(const struct tinymlaas_port *port, const uint8_t *address, uint32_t bytes);

/* Whether a record can be written here. */
INTERNAL bool is_blank(const struct tinymlaas_port *port, const uint8_t *address);

/* Writes a key list, which may lie in flash itself. Returns the address behind it, or null after a failure. */
INTERNAL const uint8_t *program_key_list(const struct tinymlaas_port *port, const uint8_t *address, const void *list,
                                         uint8_t buffer[TINYMLAAS_WRITE_BYTES]);

/* Whether a header that can be read begins as an image's does. */
INTERNAL bool has_magic(const struct tinymlaas_image *image);

/* Whether a slot begins like an image. Nothing is verified. */
INTERNAL bool has_header(const struct tinymlaas_port *port, const struct tinymlaas_image *image);

/* Whether a firmware's file can cover the journal and leave the slots: with its gap, or with its padding. */
INTERNAL bool is_journal_exposed(const struct tinymlaas_port *port);

#endif
