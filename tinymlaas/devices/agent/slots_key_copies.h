/* Keeps copies of the key lists in the slots, if a firmware's .bin file can cover the journal. A part of slots.c.
 *
 * The copies fill erased flash from a slot's end downwards, oldest first. They keep their signatures, and are verified
 * like lists that arrive: whoever can send a package can put any bytes there. */
#ifndef TINYMLAAS_SLOTS_KEY_COPIES_H
#define TINYMLAAS_SLOTS_KEY_COPIES_H

#include "trust.h"

static const struct tinymlaas_key_list *end_of_slot(const struct tinymlaas_port *port, uint32_t slot)
{
    return (const void *)(port->slots[slot] + port->slot_bytes);
}

/* Whether a copy may lie `at` this address of a slot: behind its image, or behind a tombstone. */
APART static bool is_place_for_copy(const struct tinymlaas_port *port, uint32_t slot, const void *at)
{
    const struct tinymlaas_image *image = (const void *)port->slots[slot];
    const ptrdiff_t offset = (const uint8_t *)at - port->slots[slot];

    if (TINYMLAAS_WRITE_BYTES > TINYMLAAS_KEY_LIST_BYTES && port->write_bytes > TINYMLAAS_KEY_LIST_BYTES) {
        return false;
    }
    return is_journal_exposed(port) && offset >= TINYMLAAS_KEY_LIST_BYTES &&
           is_readable(port, at, TINYMLAAS_KEY_LIST_BYTES) && (!has_header(port, image) || (uint32_t)offset >= image->bytes);
}

/* Adds a list to a slot's copies, unless it is among them or there is no room. */
APART static void copy_key_list(const struct tinymlaas_port *port, uint32_t slot, const struct tinymlaas_key_list *list)
{
    const struct tinymlaas_key_list *copy = end_of_slot(port, slot);
    _Alignas(8) uint8_t buffer[TINYMLAAS_WRITE_BYTES];

    while (is_place_for_copy(port, slot, --copy) && memcmp(copy, list, sizeof *list) != 0) {
        if (is_erased(port, (const uint8_t *)copy, sizeof *copy)) {
            (void)program_key_list(port, (const uint8_t *)copy, list, buffer);
            return;
        }
    }
}

/* Adds the copies of one slot to those of the other. */
static void move_key_copies(const struct tinymlaas_port *port, uint32_t slot)
{
    for (const struct tinymlaas_key_list *copy = end_of_slot(port, slot); is_place_for_copy(port, slot, --copy);) {
        if (has_valid_count(copy)) {
            copy_key_list(port, slot ^ 1, copy);
        }
    }
}

/* Puts the newest copy into force, in RAM. Returns the highest version that it knows to be the owner's. */
static uint32_t restore_key_list(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint32_t newest;

    /* Slot 0 comes twice, since slot 1 may have the list that hands over to the root of its lists. */
    for (uint32_t turn = 0; turn < 3 && takes_key_lists(port); turn++) {
        const struct tinymlaas_key_list *copy = end_of_slot(port, turn & 1);

        while (is_place_for_copy(port, turn & 1, --copy)) {
            if (has_valid_count(copy) && copy->version > keys_version(agent) && is_authorised(agent, copy)) {
                agent->key_list = copy;
            }
        }
    }
    if (agent->key_list == 0) {
        return UINT32_MAX;
    }
    agent->unwritten.key_list = *agent->key_list;
    agent->key_list = 0; /* the firmware's keys count as retired, unless the list revokes them */
    newest = prepare_for_journal(agent, &agent->unwritten.key_list);
    agent->key_list = &agent->unwritten.key_list;
    return newest;
}

#endif
