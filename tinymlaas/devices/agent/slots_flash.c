/* A part of slots.c; see agent_part.h. */
#include "slots_flash.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

NOINLINE uint32_t checksum(const void *data, uint32_t bytes)
{
    return tinymlaas_digest(TINYMLAAS_DIGEST, data, bytes);
}

bool is_readable(const struct tinymlaas_port *port, const void *address, uint32_t bytes)
{
    return port->readable == 0 || port->readable(port->context, address, bytes);
}

bool erase_flash(const struct tinymlaas_port *port, const uint8_t *address, uint32_t bytes)
{
    tinymlaas_show_progress();
    return port->erase(port->context, address, bytes);
}

uint32_t round_to_units(const struct tinymlaas_port *port, uint32_t bytes)
{
    return (bytes + port->write_bytes - 1) & ~(port->write_bytes - 1);
}

bool write_and_verify(const struct tinymlaas_port *port, const uint8_t *address, uint8_t *buffer, uint32_t bytes)
{
    uint32_t padded_bytes = round_to_units(port, bytes);

    if (padded_bytes > TINYMLAAS_WRITE_BYTES || padded_bytes < bytes) {
        return false;
    }
    memset(buffer + bytes, 0xff, padded_bytes - bytes);
    tinymlaas_show_progress();
    return port->write(port->context, address, buffer, padded_bytes) && is_readable(port, address, padded_bytes) &&
           memcmp(address, buffer, bytes) == 0;
}

uint32_t slot_page_bytes(const struct tinymlaas_port *port)
{
    return port->erase_bytes != 0 ? port->erase_bytes : port->slot_bytes;
}

uint32_t record_stride(const struct tinymlaas_port *port)
{
    return port->write_bytes > RECORD_BYTES ? port->write_bytes : RECORD_BYTES;
}

NOINLINE bool is_erased(const struct tinymlaas_port *port, const uint8_t *address, uint32_t bytes)
{
    bool erased = is_readable(port, address, bytes);

#ifdef TINYMLAAS_ENCRYPTED_FLASH
    if (port->erased != 0) {
        return erased && port->erased(port->context, address, bytes);
    }
#endif
    for (uint32_t i = 0; erased && i < bytes; i++) {
        erased = address[i] == 0xff;
    }
    return erased;
}

NOINLINE bool is_blank(const struct tinymlaas_port *port, const uint8_t *address)
{
    return is_erased(port, address, record_stride(port));
}

NOINLINE const uint8_t *program_key_list(const struct tinymlaas_port *port, const uint8_t *address, const void *list,
                                         uint8_t buffer[TINYMLAAS_WRITE_BYTES])
{
    enum { STEP = TINYMLAAS_WRITE_BYTES < TINYMLAAS_KEY_LIST_BYTES ? TINYMLAAS_WRITE_BYTES : TINYMLAAS_KEY_LIST_BYTES };

    for (uint32_t done = 0; done < TINYMLAAS_KEY_LIST_BYTES; done += STEP) {
        memcpy(buffer, (const uint8_t *)list + done, STEP);
        if (!write_and_verify(port, address, buffer, STEP)) {
            return 0;
        }
        address += TINYMLAAS_WRITE_BYTES > STEP && port->write_bytes > STEP ? port->write_bytes : STEP;
    }
    return address;
}

bool has_magic(const struct tinymlaas_image *image)
{
    uint32_t word;

    memcpy(&word, image->magic, sizeof word);
    return word == 0x494c4d54u; /* "TMLI" */
}

NOINLINE bool has_header(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    return is_readable(port, image, sizeof *image) && has_magic(image);
}

bool is_journal_exposed(const struct tinymlaas_port *port)
{
#if defined(ESP_PLATFORM) || defined(TINYMLAAS_ENCRYPTED_FLASH) /* there, one partition holds both */
    (void)port;
    return false;
#else
    return (uintptr_t)port->journal < (uintptr_t)port->slots[0];
#endif
}

#endif
