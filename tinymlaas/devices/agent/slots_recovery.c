/* A part of slots.c; see agent_part.h. */
#include "slots_recovery.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "slots.h"
#include "slots_access.h"
#include "slots_download.h"
#include "slots_flash.h"
#include "slots_key_copies.h"
#include "slots_trust.h"
#include "slots_types.h"
#include "slots_verify.h"

/* The start of a slot whose image was dropped. To earlier agents the slot is empty. */
struct tombstone {
    uint32_t floor;
    uint32_t keys_version; /* a later key list may have lowered the floor */
    uint32_t check;
};

static uint32_t tombstone_checksum(const struct tombstone *tombstone)
{
    return checksum(tombstone, offsetof(struct tombstone, check));
}

/* Whether a slot has an image that does not run, cannot be returned to, and is not on its way. */
static bool has_dropped_image(const struct tinymlaas_agent *agent, uint8_t slot)
{
    const struct tinymlaas_image *image = slots_image(agent, slot);

    return slot != agent->active && (slot != agent->receiving || agent->state == INITIAL) &&
           has_header(agent->port, image) && image->version != agent->former;
}

NOINLINE static void write_tombstone(struct tinymlaas_agent *agent, uint8_t slot)
{
    union {
        _Alignas(8) uint8_t bytes[TINYMLAAS_WRITE_BYTES];
        struct tombstone tombstone;
    } buffer;

    memset(buffer.bytes, 0, HEADER_BYTES); /* with small pages, fewer bytes would leave a part of the header */
    buffer.tombstone.floor = agent->floor;
    buffer.tombstone.keys_version = keys_version(agent);
    buffer.tombstone.check = tombstone_checksum(&buffer.tombstone);
    (void)write_to_slot(agent, slot, 0, buffer.bytes, HEADER_BYTES);
}

void erase_dropped_images(struct tinymlaas_agent *agent)
{
    /* A firmware that is reverted must find the module that this one does not run. */
    if (agent->sequence == 0 || slots_unfinished(agent) || agent->wanted != agent->counters.version ||
        agent->fault == TINYMLAAS_SUPERSEDED) {
        return;
    }
    for (uint8_t slot = 0; slot < 2; slot++) {
        /* No thread can begin to hold a slot that was dropped. */
        if (!agent->has_tombstone[slot] && has_dropped_image(agent, slot) && agent->holders[slot] == 0) {
            if (prepare_to_erase(agent, slot)) {
                write_tombstone(agent, slot);
            }
            agent->has_tombstone[slot] = true; /* also after a failure: retries at each tick would wear the flash */
        }
    }
}

/* Makes a first record from what the slots hold. The factory's image looks like one that an earlier agent has rolled
 * back, so the newest image is put on trial, with the other one as its former module. An image that only another
 * firmware can run is named too, as the lost record would have named it. */
static void rebuild_record(struct tinymlaas_agent *agent, struct record *record)
{
    const uint32_t owners_newest = restore_key_list(agent);
    uint32_t unknown_version = 0; /* of an image whose key no list names */

    for (uint8_t slot = 0; slot < 2; slot++) {
        const struct tinymlaas_image *image = slots_image(agent, slot);
        const struct tombstone *tombstone = (const void *)image;
        uint32_t floor = 0;

        if (verify_slot(agent, slot) != TINYMLAAS_DAMAGED) {
            floor = record->former = image->version;
            if (floor > record->wanted) {
                record->former = record->wanted;
                record->wanted = floor;
                record->active = slot;
                record->marks = slot | ON_TRIAL | FORMER_ON_TRIAL | IDLE_ON_TRIAL;
                record->state = INSTALLED | FOUND_BIT;
                record->result = SUCCESSFULLY_INSTALLED;
            }
        } else if (has_header(agent->port, image)) { /* it may be unfinished, and come again */
            if (find_signer(agent, image) == 0) {
                unknown_version = image->version;
            } else if (image->version != 0) {
                floor = image->version - 1;
            }
        } else if (is_readable(agent->port, tombstone, sizeof *tombstone) &&
                   tombstone->check == tombstone_checksum(tombstone)) {
            floor = tombstone->floor;
            if (floor > owners_newest && tombstone->keys_version < keys_version(agent)) {
                floor = owners_newest;
            }
        }
        record->floor = floor > record->floor ? floor : record->floor;
    }
    if (record->active == SLOT_NONE) {
        record->successes = COMPARED;
        record->wanted = agent->key_list != 0 ? unknown_version : 0; /* so it is kept, and reported as lost */
    }
}

NOINLINE void begin_journal(struct tinymlaas_agent *agent, struct record *record)
{
    rebuild_record(agent, record);
    check_unused_journal(agent);
    if (record->active == SLOT_NONE && slots_code(agent->port) == 0 && agent->key_list == 0) {
        return;
    }
    agent->changed = true;
    if (!journal_write_own(agent, record)) {
        agent->key_list = 0; /* it lies in the buffer for packages */
    }
}

#endif
