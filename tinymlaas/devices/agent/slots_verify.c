/* A part of slots.c; see agent_part.h. */
#include "slots_verify.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots.h"
#include "slots_access.h"
#include "slots_flash.h"
#include "slots_run.h"
#include "slots_sleep.h"
#include "slots_trust.h"
#include "slots_types.h"

_Static_assert(sizeof(struct tinymlaas_image) == HEADER_BYTES, "no compiler pads the header");

uint8_t free_slot(const struct tinymlaas_agent *agent)
{
    return agent->active == 0 ? 1 : 0;
}

/* Whether it is an image that the device could run. The code id stands for the core, and is compared later. */
static bool is_supported(const struct tinymlaas_port *port, const struct tinymlaas_image *image, uint8_t slot)
{
    const uint8_t *head = (const uint8_t *)image + sizeof image->signature;

    if (slots_code(port) != 0) {
        return has_magic(image) && image->header_bytes == HEADER_BYTES;
    }
    return memcmp(head, "TMLI\1\0\360", 8) == 0 && strncmp(image->core, port->core, sizeof image->core) == 0 &&
           image->fpu <= port->fpu && image->mve <= port->mve && image->dsp <= port->dsp &&
           (image->address == UINT32_MAX || image->address == (uintptr_t)port->slots[slot]);
}

uint8_t check_header(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image, uint8_t slot)
{
    const struct tinymlaas_port *port = agent->port;
    const uint32_t former_bytes = image == &agent->unwritten.header ? 0 : port->former_slot_bytes;

    if (!is_supported(port, image, slot)) {
        return UNSUPPORTED_TYPE;
    }
    if (find_signer(agent, image) == 0) {
        return INTEGRITY_FAILURE;
    }
    if (is_for_other_code(port, image)) {
        return FOR_OTHER_CODE;
    }
    if (slots_code(port) != 0 && image->version <= TINYMLAAS_LINKED) {
        return OLDER_VERSION;
    }
    if ((image->bytes > port->slot_bytes && image->bytes > former_bytes) || image->bytes < slots_head_bytes(port)) {
        return NOT_ENOUGH_STORAGE;
    }
    if (image->arena_bytes > port->arena_bytes) {
        return OUT_OF_MEMORY;
    }
    return 0;
}

NOINLINE bool has_valid_digest(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image)
{
    uint8_t digest[32];

    if (!is_readable(agent->port, image, image->bytes)) {
        return false;
    }
    agent->port->hash(agent->port->context, 0, 0, (const uint8_t *)image + HEADER_BYTES,
                      image->bytes - HEADER_BYTES, digest);
    return memcmp(digest, image->content_digest, sizeof digest) == 0;
}

bool needs_more_stack(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    return port->stack_bytes != 0 && image->stack_bytes > port->stack_bytes;
}

uint32_t interface_digest(const struct tinymlaas_image *image)
{
    uint32_t digest;

    (void)tinymlaas_module_interface(image, 0, 0, &digest);
    return digest;
}

bool declares_interface(const struct tinymlaas_port *port)
{
    return port->interface != 0 && port->interface[0] != 0;
}

bool has_other_interface(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    return declares_interface(port) && port->interface[0] != '*' &&
           digest_text(TINYMLAAS_DIGEST, port->interface) != interface_digest(image);
}

uint8_t verify_slot(const struct tinymlaas_agent *agent, uint8_t slot)
{
    const struct tinymlaas_image *image = slots_image(agent, slot);
    uint8_t refusal;

    if (slots_is_linked(agent, slot)) {
        return TINYMLAAS_NO_FAULT;
    }
    if (!is_readable(agent->port, image, slots_head_bytes(agent->port))) {
        return TINYMLAAS_DAMAGED;
    }
    refusal = check_header(agent, image, slot);
    /* The signature covers the code id only through the content's digest. */
    if (slots_code(agent->port) != 0 && refusal == FOR_OTHER_CODE &&
        (image->bytes > agent->port->slot_bytes || has_valid_digest(agent, image))) {
        return TINYMLAAS_OTHER_CODE;
    }
    if (refusal != 0 || !has_valid_digest(agent, image)) {
        return TINYMLAAS_DAMAGED;
    }
    return needs_more_stack(agent->port, image) ? TINYMLAAS_TOO_MUCH_STACK
           : has_other_interface(agent->port, image)   ? TINYMLAAS_OTHER_INTERFACE
                                                : TINYMLAAS_NO_FAULT;
}

bool slot_has_version(const struct tinymlaas_agent *agent, uint8_t slot, uint32_t version)
{
    return version != 0 && verify_slot(agent, slot) == 0 && slots_image(agent, slot)->version == version;
}

bool has_replaced_linked(const struct tinymlaas_agent *agent)
{
    return slots_code(agent->port) != 0 && agent->former == TINYMLAAS_LINKED;
}

uint8_t slots_former(const struct tinymlaas_agent *agent)
{
    if (has_replaced_linked(agent)) {
        return SLOT_LINKED;
    }
    return slot_has_version(agent, free_slot(agent), agent->former) ? free_slot(agent) : SLOT_NONE;
}

#endif
