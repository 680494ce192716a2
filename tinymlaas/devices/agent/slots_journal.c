/* A part of slots.c; see agent_part.h. */
#include "slots_journal.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "slots_flash.h"
#include "slots_overlap.h"
#include "slots_sleep.h"

_Static_assert(offsetof(struct record, check) + sizeof(uint32_t) == RECORD_BYTES, "no compiler pads a record");
_Static_assert(sizeof(struct record) <= LINKED_RECORD_BYTES, "a cut record is not taken for foreign bytes");
_Static_assert(TINYMLAAS_WRITE_BYTES >= 256 && (TINYMLAAS_WRITE_BYTES & (TINYMLAAS_WRITE_BYTES - 1)) == 0,
               "an image's header is judged before it is written");

static uint32_t record_checksum(const struct record *record)
{
    return checksum(record, offsetof(struct record, check));
}

#ifdef TINYMLAAS_WEIGHTS_ONLY
static uint32_t linked_id_checksum(const struct record *record)
{
    return record->check + record->linked.code + record->linked.weights;
}
#endif

void journal_read(struct tinymlaas_agent *agent, struct record *latest)
{
    const struct tinymlaas_port *port = agent->port;
    const uint8_t *end = port->journal + 2 * port->page_bytes;

    agent->latest_record = port->journal;
    for (const uint8_t *place = port->journal; place < end; place += record_stride(port)) {
        const struct record *record = (const void *)place;

        tinymlaas_show_progress();
        if (is_readable(port, place, RECORD_BYTES) && record->check == record_checksum(record) &&
            record->sequence > agent->sequence) {
            bool has_more = sizeof *record > RECORD_BYTES && place + RECORD_BYTES < end &&
                            is_readable(port, place, sizeof *record);

            memcpy(latest, place, has_more ? sizeof *record : RECORD_BYTES);
            agent->sequence = record->sequence;
            agent->latest_record = place;
        }
    }
#ifdef TINYMLAAS_WEIGHTS_ONLY
    if (latest->linked_check != linked_id_checksum(latest)) {
        latest->linked = (struct linked_id){0, 0};
    }
#endif
}

const uint8_t *journal_page(const struct tinymlaas_agent *agent)
{
    const uint8_t *second = agent->port->journal + agent->port->page_bytes;

    return agent->latest_record < second ? agent->port->journal : second;
}

NOINLINE void check_unused_journal(struct tinymlaas_agent *agent)
{
    if (agent->sequence == 0 && has_foreign_bytes(agent)) {
        agent->is_read_only = true;
    }
}

bool journal_write(struct tinymlaas_agent *agent, struct record *record)
{
    const struct tinymlaas_port *port = agent->port;
    const uint8_t *place = agent->latest_record, *page = journal_page(agent), *list = (const uint8_t *)agent->key_list;
    const uint8_t *last = page + port->page_bytes - sizeof *record; /* where a record still fits */
    _Alignas(8) uint8_t buffer[TINYMLAAS_WRITE_BYTES];

    check_unused_journal(agent); /* again, since the firmware may have written there after the start */
    if (!begin_writing(agent)) {
        return false;
    }
    record->sequence = ++agent->sequence;
    record->check = record_checksum(record);
#ifdef TINYMLAAS_WEIGHTS_ONLY
    record->linked_check = linked_id_checksum(record);
#endif
    while (place <= last && !is_blank(port, place)) {
        place += record_stride(port);
    }
    if (agent->sequence == 1 && place <= last) {
        place = write_claim(port, place, buffer);
        if (place == 0) {
            return false;
        }
    }
    memcpy(buffer, record, sizeof *record);
    if (place > last || (list != 0 && list != page) || !write_and_verify(port, place, buffer, sizeof *record)) {
        place = page = page == port->journal ? page + port->page_bytes : port->journal;
        if (!erase_flash(port, page, port->page_bytes)) {
            return false;
        }
        if (list != 0) {
            place = program_key_list(port, page, list, buffer);
        }
        memcpy(buffer, record, sizeof *record);
        if (place == 0 || !write_and_verify(port, place, buffer, sizeof *record)) {
            return false;
        }
        agent->key_list = list != 0 ? (const void *)page : 0;
    }
    agent->latest_record = place;
    return true;
}

bool journal_write_own(struct tinymlaas_agent *agent, struct record *record)
{
#ifdef TINYMLAAS_WEIGHTS_ONLY
    record->linked = slots_linked_id(agent->port);
#endif
    return journal_write(agent, record);
}

#endif
