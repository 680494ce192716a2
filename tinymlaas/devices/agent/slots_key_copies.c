/* A part of slots.c; see agent_part.h. */
#include "slots_key_copies.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "slots_flash.h"
#include "slots_trust.h"

static const struct tinymlaas_key_list *end_of_slot(const struct tinymlaas_port *port, uint32_t slot)
{
    return (const void *)(port->slots[slot] + port->slot_bytes);
}

/* Whether a copy may lie `address` this address of a slot: behind its image, or behind a tombstone. */
NOINLINE static bool is_place_for_copy(const struct tinymlaas_port *port, uint32_t slot, const void *address)
{
    const struct tinymlaas_image *image = (const void *)port->slots[slot];
    const ptrdiff_t offset = (const uint8_t *)address - port->slots[slot];

    tinymlaas_show_progress();
    if (TINYMLAAS_WRITE_BYTES > TINYMLAAS_KEY_LIST_BYTES && port->write_bytes > TINYMLAAS_KEY_LIST_BYTES) {
        return false;
    }
    return is_journal_exposed(port) && offset >= TINYMLAAS_KEY_LIST_BYTES &&
           (!has_header(port, image) || (uint32_t)offset >= image->bytes);
}

/* Returns the copy that follows `copy` in a slot, or null. Nothing is verified. Begin with end_of_slot. */
NOINLINE static const struct tinymlaas_key_list *next_copy(const struct tinymlaas_port *port, uint32_t slot,
                                                           const struct tinymlaas_key_list *copy)
{
    while (is_place_for_copy(port, slot, --copy)) {
        if (is_readable(port, copy, sizeof *copy) && has_valid_count(copy)) {
            return copy;
        }
    }
    return 0;
}

NOINLINE void copy_key_list(const struct tinymlaas_port *port, uint32_t slot, const struct tinymlaas_key_list *list)
{
    const uint32_t page_bytes = slot_page_bytes(port);
    const struct tinymlaas_key_list *copy = end_of_slot(port, slot);
    _Alignas(8) uint8_t buffer[TINYMLAAS_WRITE_BYTES];

    while (is_place_for_copy(port, slot, --copy)) {
        const uint8_t *place = (const uint8_t *)copy;
        const uint8_t *page = place - (uint32_t)(place - port->slots[slot]) % page_bytes;

        if (is_readable(port, copy, sizeof *copy) && memcmp(copy, list, sizeof *list) == 0) {
            return;
        }
        if (!is_erased(port, place, sizeof *copy)) {
            continue;
        }
        for (; page < place + sizeof *copy && is_erased(port, page, page_bytes); page += page_bytes) {
            (void)erase_flash(port, page, page_bytes);
        }
        if (program_key_list(port, place, list, buffer) != 0) {
            return;
        }
    }
}

void move_key_copies(const struct tinymlaas_port *port, uint32_t slot)
{
    for (const struct tinymlaas_key_list *copy = end_of_slot(port, slot); (copy = next_copy(port, slot, copy)) != 0;) {
        copy_key_list(port, slot ^ 1, copy);
    }
}

/* Returns the oldest authentic copy that is newer than the list in force, or null. */
static const struct tinymlaas_key_list *find_successor(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    const uint32_t version = agent->key_list != 0 ? agent->key_list->version : 0;
    const struct tinymlaas_key_list *oldest = 0;

    for (uint32_t slot = 0; slot < 2; slot++) {
        for (const struct tinymlaas_key_list *copy = end_of_slot(port, slot);
             (copy = next_copy(port, slot, copy)) != 0;) {
            if (copy->version > version && (oldest == 0 || copy->version < oldest->version) &&
                is_authorised(agent, copy)) {
                oldest = copy;
            }
        }
    }
    return oldest;
}

uint32_t restore_key_list(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_key_list *list = &agent->unwritten.key_list;
    const struct tinymlaas_key_list *copy;
    const uint8_t *signers[2] = {0, 0};

    find_slot_signers(agent, signers);
    while (takes_key_lists(port) && (copy = find_successor(agent)) != 0) {
        agent->key_list = copy;
        find_slot_signers(agent, signers);
    }
    if (agent->key_list == 0) {
        return UINT32_MAX;
    }
    copy = agent->key_list;
    *list = *copy;
    agent->key_list = list;
    /* The firmware knows of later lists. The version stays, so that the server sends them. */
    if (port->keys.version > list->version && port->keys.count <= sizeof list->keys / sizeof *list->keys) {
        list->count = port->keys.count;
        memcpy(list->keys, port->keys.keys, list->count * sizeof *list->keys);
    }
    (void)prepare_for_journal(port, list, signers);
    return copy->newest;
}

#endif
