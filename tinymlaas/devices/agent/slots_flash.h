/* Reads, erases and writes flash through the port. A part of slots.c. */
#ifndef TINYMLAAS_SLOTS_FLASH_H
#define TINYMLAAS_SLOTS_FLASH_H

#include <string.h>

#include "slots_types.h"

enum { RECORD_BYTES = 32 }; /* what every agent writes of a journal's record */

static bool is_readable(const struct tinymlaas_port *port, const void *at, uint32_t bytes)
{
    return port->readable == 0 || port->readable(port->context, at, bytes);
}

static bool erase_flash(const struct tinymlaas_port *port, const uint8_t *at, uint32_t bytes)
{
    tinymlaas_show_progress();
    return port->erase(port->context, at, bytes);
}

/* Writes `bytes` of a buffer that has room to fill up the last unit, and reads them back: worn flash may not tell. */
static bool program(const struct tinymlaas_port *port, const uint8_t *at, uint8_t *buffer, uint32_t bytes)
{
    uint32_t whole = (bytes + port->write_bytes - 1) & ~(port->write_bytes - 1);

    if (whole > TINYMLAAS_WRITE_BYTES) {
        return false;
    }
    memset(buffer + bytes, 0xff, whole - bytes);
    tinymlaas_show_progress();
    return port->write(port->context, at, buffer, whole) && is_readable(port, at, whole) &&
           memcmp(at, buffer, bytes) == 0;
}

/* Returns the distance between two records. */
static uint32_t place_bytes(const struct tinymlaas_port *port)
{
    return port->write_bytes > RECORD_BYTES ? port->write_bytes : RECORD_BYTES;
}

/* What cannot be read counts as used: it may be a write that was cut short. */
static bool is_blank(const struct tinymlaas_port *port, const uint8_t *at)
{
    bool blank = is_readable(port, at, place_bytes(port));

#ifdef TINYMLAAS_ENCRYPTED_FLASH
    if (port->erased != 0) {
        return blank && port->erased(port->context, at, place_bytes(port));
    }
#endif
    for (uint32_t i = 0; blank && i < place_bytes(port); i++) {
        blank = at[i] == 0xff;
    }
    return blank;
}

#endif
