/* A part of slots.c; see agent_part.h. */
#include "slots_download.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots.h"
#include "slots_access.h"
#include "slots_comparison.h"
#include "slots_flash.h"
#include "slots_key_copies.h"
#include "slots_lock.h"
#include "slots_sleep.h"
#include "slots_state.h"
#include "slots_types.h"
#include "slots_verify.h"

void slots_count(struct tinymlaas_transfer *transfer, const uint8_t *data, uint32_t bytes)
{
    uint32_t crc = ~transfer->crc;

    transfer->bytes += bytes;
    for (; bytes > 0; bytes--) {
        if (bytes % 1024 == 0) {
            tinymlaas_show_progress();
        }
        crc ^= *data++;
        for (uint32_t i = 0; i < 8; i++) {
            crc = crc >> 1 ^ (crc & 1 ? 0xedb88320u : 0);
        }
    }
    transfer->crc = ~crc;
}

/* Returns the distance between the points at which an image can go on after a reset. Each begins a page, since a
 * write that was cut short must be erased. There are at most 16, which bounds the wear of the journal. */
static uint32_t checkpoint_bytes(const struct tinymlaas_agent *agent)
{
    uint32_t step = slot_page_bytes(agent->port);
    uint32_t min_step = slots_image(agent, agent->receiving)->bytes / 16;

    while (step % TINYMLAAS_WRITE_BYTES != 0 || step < 2048 || step < min_step) {
        step *= 2;
    }
    return step;
}

void find_unfinished(struct tinymlaas_agent *agent, uint32_t written)
{
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);

    if (written > agent->port->slot_bytes || !is_readable(agent->port, image, written)) {
        return;
    }
    agent->unwritten.header = *image; /* judged as one that has just arrived, for which retired keys do not count */
    if (slots_code(agent->port) != 0) {
        memcpy(agent->unwritten.bytes, image, slots_head_bytes(agent->port));
    }
    if (check_header(agent, &agent->unwritten.header, agent->receiving) == 0) {
        agent->received = written - written % checkpoint_bytes(agent);
        agent->result = agent->received != 0 ? CONNECTION_LOST : RESULT_INITIAL;
        agent->fault_version = image->version;
        slots_count(&agent->package, (const uint8_t *)image, agent->received);
    }
}

bool slots_open(struct tinymlaas_agent *agent, uint8_t source)
{
    uint8_t slot = free_slot(agent);
    bool busy;

    lock(agent); /* a thread may have chosen the slot, and not hold it yet; from here on none compares with it */
    busy = agent->trial || agent->holders[slot] != 0;
    agent->state = busy ? agent->state : DOWNLOAD_STARTED;
    unlock(agent);
    if (busy) {
        return false;
    }
    agent->receiving = slot;
    agent->source = source;
    agent->received = agent->package.bytes = agent->package.crc = 0;
    agent->result = DOWNLOADING;
    return true;
}

bool slots_reopen(struct tinymlaas_agent *agent, uint8_t source)
{
    if (!slots_unfinished(agent) || agent->received < slots_head_bytes(agent->port) ||
        (source == FROM_DELTA) != (agent->source == FROM_DELTA)) {
        return slots_open(agent, source);
    }
    agent->source = source;
    agent->state = DOWNLOAD_STARTED;
    agent->result = DOWNLOADING;
    return true;
}

NOINLINE bool prepare_to_erase(struct tinymlaas_agent *agent, uint8_t slot)
{
    if (!save_state(agent)) {
        return false;
    }
    if (agent->key_list != 0) {
        move_key_copies(agent->port, slot);
    }
    return true;
}

/* Judges the header while it is still in RAM, so that a package that is refused costs no former module. */
static bool admit_header(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_image *image = &agent->unwritten.header;
    uint8_t refusal = check_header(agent, image, agent->receiving);

    agent->fault = 0;
    if (slots_code(agent->port) != 0 && refusal == FOR_OTHER_CODE) {
        report_fault_and_save(agent, TINYMLAAS_OTHER_CODE, image->version);
        return false;
    }
    if (refusal == 0 && image->version <= agent->floor &&
        (image->version != agent->wanted || agent->wanted == agent->counters.version || image->version == 0)) {
        refusal = OLDER_VERSION; /* but what was lost to damage may come again */
    }
    if (refusal != 0) {
        slots_fail(agent, refusal);
        (void)save_state(agent); /* what was installed before stays withdrawn after a reset */
        return false;
    }
    agent->fault_version = image->version;
    if (needs_more_stack(agent->port, image)) {
        return report_fault(agent, TINYMLAAS_TOO_MUCH_STACK, image->version);
    }
    agent->former = has_replaced_linked(agent) ? TINYMLAAS_LINKED : 0; /* no package overwrites those */
    stop_comparing(agent, TINYMLAAS_OBSTACLE_UPDATE);
    return prepare_to_erase(agent, agent->receiving) || report_fault(agent, TINYMLAAS_FLASH_ERROR, image->version);
}

NOINLINE bool write_to_slot(struct tinymlaas_agent *agent, uint8_t slot, uint32_t offset, uint8_t *buffer,
                            uint32_t bytes)
{
    const struct tinymlaas_port *port = agent->port;
    const uint32_t page = slot_page_bytes(port);
    const uint32_t end = offset + round_to_units(port, bytes); /* a unit may have several pages */

    if (!begin_writing(agent)) {
        return false;
    }
    agent->has_written_slot = true;
    agent->has_tombstone[slot] = false;
    for (uint32_t page_offset = (offset + page - 1) / page * page; page_offset < end; page_offset += page) {
        if (!erase_flash(port, port->slots[slot] + page_offset, page)) {
            return false;
        }
    }
    return write_and_verify(port, port->slots[slot] + offset, buffer, bytes);
}

bool slots_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool more)
{
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    uint32_t held = agent->received % TINYMLAAS_WRITE_BYTES, head = slots_head_bytes(agent->port);

    if (bytes > agent->port->slot_bytes - agent->received) {
        slots_fail(agent, NOT_ENOUGH_STORAGE);
        return false;
    }
    do {
        if (bytes > 0) {
            agent->unwritten.bytes[held++] = *data++;
            bytes--;
            if (++agent->received == head && !admit_header(agent)) {
                return false;
            }
        }
        if (held == TINYMLAAS_WRITE_BYTES || (!more && bytes == 0 && held > 0 && agent->received >= head)) {
            if (!write_to_slot(agent, agent->receiving, agent->received - held, agent->unwritten.bytes, held)) {
                return report_fault(agent, TINYMLAAS_FLASH_ERROR, agent->fault_version);
            }
            held = 0;
            if (agent->received % checkpoint_bytes(agent) == 0 && agent->received < image->bytes) {
                (void)save_state(agent); /* if this fails, more is sent again after a reset */
            }
        }
    } while (bytes > 0);
    if (more) {
        return true;
    }
    if (agent->received < head || agent->received != image->bytes || !has_valid_digest(agent, image)) {
        slots_fail(agent, INTEGRITY_FAILURE);
        return false;
    }
    agent->state = DELIVERED;
    agent->result = SUCCESSFULLY_DOWNLOADED;
    return true;
}

#endif
