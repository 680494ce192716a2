#include "slots.h"

#include <stddef.h>
#include <string.h>

/* A record has as many bytes as the largest unit in which flash is written. */
enum { RECORD_BYTES = 32, HEADER_BYTES = 240, MOST_TRIES = 2, UNIT_BYTES = 32 };

struct record {
    uint32_t sequence, floor;
    uint8_t active, receiving, state, result, trial, tries, unused[2];
    uint32_t former, installed, reserved, check;
};

_Static_assert(sizeof(struct record) == RECORD_BYTES, "a record fills its place");
_Static_assert(sizeof(struct tinymlaas_image) == HEADER_BYTES, "no compiler pads the header");

/* What is signed, before the header itself (`pae` in signing/dsse.py). */
static const char SIGNED[] = "DSSEv1 31 application/vnd.tinymlaas.image 176 ";

static void lock(const struct tinymlaas_agent *agent)
{
    if (agent->port->lock != 0) {
        agent->port->lock(agent->port->context);
    }
}

static void unlock(const struct tinymlaas_agent *agent)
{
    if (agent->port->unlock != 0) {
        agent->port->unlock(agent->port->context);
    }
}

static uint32_t check_of(const struct record *record)
{
    const uint8_t *byte = (const uint8_t *)record;
    uint32_t sum = 2166136261u; /* FNV-1a */

    for (uint32_t i = 0; i < offsetof(struct record, check); i++) {
        sum = (sum ^ byte[i]) * 16777619u;
    }
    return sum;
}

static bool is_blank(const uint8_t *at)
{
    for (uint32_t i = 0; i < RECORD_BYTES; i++) {
        if (at[i] != 0xff) {
            return false;
        }
    }
    return true;
}

void slots_record(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct record record = {
        .sequence = ++agent->sequence,
        .floor = agent->floor,
        .former = agent->former,
        .installed = slots_image(agent, agent->receiving)->version,
        .active = agent->active,
        .receiving = agent->receiving,
        .state = agent->state,
        .result = agent->result,
        .trial = agent->trial,
        .tries = agent->tries,
    };
    const uint8_t *at = agent->latest_record, *second = port->journal + port->page_bytes;
    const uint8_t *page = at < second ? port->journal : second;

    record.check = check_of(&record);
    while (at < page + port->page_bytes && !is_blank(at)) {
        at += RECORD_BYTES;
    }
    if (at >= page + port->page_bytes) { /* the other page has only older records */
        at = page == second ? port->journal : second;
        port->erase(port->context, at, port->page_bytes);
    }
    port->write(port->context, at, (const uint8_t *)&record, sizeof record);
    agent->latest_record = at;
}

/* Returns the result that an image deserves by its header alone, or 0. */
static uint8_t judged(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image)
{
    const struct tinymlaas_port *port = agent->port;
    const uint8_t *head = image->magic;
    uint8_t digest[32];

    if (memcmp(head, "TMLI\1\0\360", 8) != 0 || strncmp(image->core, port->core, sizeof image->core) != 0 ||
        image->fpu > port->fpu || image->mve > port->mve || image->dsp > port->dsp ||
        (image->address != UINT32_MAX && image->address != (uintptr_t)image)) {
        return UNSUPPORTED_TYPE;
    }
    port->hash(port->context, SIGNED, sizeof SIGNED - 1, head, HEADER_BYTES - sizeof image->signature, digest);
    if (!port->verify(port->context, digest, image->signature)) {
        return INTEGRITY_FAILURE;
    }
    if (image->bytes > port->slot_bytes || image->bytes < HEADER_BYTES) {
        return NOT_ENOUGH_STORAGE;
    }
    if (image->arena_bytes > port->arena_bytes) {
        return OUT_OF_MEMORY;
    }
    return 0;
}

static bool is_whole(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image)
{
    uint8_t digest[32];

    agent->port->hash(agent->port->context, 0, 0, (const uint8_t *)image + HEADER_BYTES,
                      image->bytes - HEADER_BYTES, digest);
    return memcmp(digest, image->content_digest, sizeof digest) == 0;
}

bool slots_is_sound(const struct tinymlaas_agent *agent, uint8_t slot)
{
    return slot < 2 && judged(agent, slots_image(agent, slot)) == 0 && is_whole(agent, slots_image(agent, slot));
}

void slots_start(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct record latest = {.active = SLOT_NONE};

    agent->latest_record = port->journal;
    for (const uint8_t *at = port->journal; at < port->journal + 2 * port->page_bytes; at += RECORD_BYTES) {
        struct record record;
        memcpy(&record, at, sizeof record);
        if (record.check == check_of(&record) && record.sequence > latest.sequence) {
            latest = record;
            agent->latest_record = at;
        }
    }
    agent->sequence = latest.sequence;
    agent->floor = latest.floor;
    agent->former = latest.former;
    agent->active = slots_is_sound(agent, latest.active) ? latest.active : SLOT_NONE;
    agent->receiving = latest.receiving & 1;
    /* The journal does not know of a package that was begun since, and that may have been refused. */
    if (latest.state == INSTALLED && slots_image(agent, agent->receiving)->version == latest.installed &&
        slots_is_sound(agent, agent->receiving)) {
        agent->state = INSTALLED;
        agent->result = latest.result;
        if (latest.trial) { /* a test has ended with a reset, or never begun */
            agent->trial = 1;
            agent->tries = latest.tries;
            if (agent->tries == MOST_TRIES) {
                agent->verdict = FAILED;
            } else {
                agent->tries++;
                slots_record(agent);
            }
        }
    }
}

void slots_fail(struct tinymlaas_agent *agent, uint8_t result)
{
    agent->state = INITIAL;
    agent->result = result;
}

bool slots_open(struct tinymlaas_agent *agent, uint8_t source)
{
    const struct tinymlaas_port *port = agent->port;
    uint8_t slot = agent->active == 0 ? 1 : 0;
    bool held;

    lock(agent); /* a thread may have chosen the slot while it was active, and not hold it yet */
    held = agent->holders[slot] != 0;
    unlock(agent);
    if (agent->trial || held) {
        return false;
    }
    agent->receiving = slot;
    agent->source = source;
    agent->received = agent->sent = 0;
    agent->state = DOWNLOAD_STARTED;
    agent->result = DOWNLOADING;
    if (!port->erase(port->context, port->slots[slot], port->slot_bytes)) {
        slots_fail(agent, INSTALLATION_FAILURE);
    }
    return true;
}

/* Writes whole units from `data`, and fills up the last one. */
static bool write_down(const struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes)
{
    const struct tinymlaas_port *port = agent->port;
    const uint8_t *at = port->slots[agent->receiving] + agent->received;
    uint32_t rest = bytes & (port->write_bytes - 1);
    uint8_t last[UNIT_BYTES];

    if (bytes > rest && !port->write(port->context, at, data, bytes - rest)) {
        return false;
    }
    if (rest == 0) {
        return true;
    }
    memset(last, 0xff, sizeof last);
    memcpy(last, data + bytes - rest, rest);
    return port->write(port->context, at + bytes - rest, last, port->write_bytes);
}

bool slots_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool more)
{
    uint32_t offset = agent->received;
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    uint8_t wrong = 0;

    if (more && (bytes & (agent->port->write_bytes - 1)) != 0) {
        wrong = UNSUPPORTED_TYPE; /* blocks are smaller than what can be written */
    } else if (bytes > agent->port->slot_bytes - offset) {
        wrong = NOT_ENOUGH_STORAGE;
    } else if (!write_down(agent, data, bytes)) {
        wrong = INSTALLATION_FAILURE;
    } else {
        agent->received += bytes;
        if (offset < HEADER_BYTES && agent->received >= HEADER_BYTES) {
            wrong = judged(agent, image);
            if (wrong == 0 && image->version <= agent->floor) {
                wrong = OLDER_VERSION;
            }
        }
        if (wrong == 0 && !more) {
            if (agent->received < HEADER_BYTES || agent->received != image->bytes || !is_whole(agent, image)) {
                wrong = INTEGRITY_FAILURE;
            } else {
                agent->state = DELIVERED;
                agent->result = SUCCESSFULLY_DOWNLOADED;
            }
        }
    }
    if (wrong != 0) {
        slots_fail(agent, wrong);
    }
    return wrong == 0;
}

void slots_try(struct tinymlaas_agent *agent, uint8_t slot)
{
    agent->receiving = slot;
    agent->state = INSTALLED;
    agent->tries = 1;
    agent->verdict = UNTESTED;
    agent->trial = 1;
    slots_record(agent);
}

void slots_tick(struct tinymlaas_agent *agent)
{
    uint8_t verdict = agent->verdict;

    if (!agent->trial || (verdict != PASSED && verdict != FAILED)) {
        return;
    }
    if (verdict == PASSED) {
        uint32_t version = slots_image(agent, agent->receiving)->version;
        bool replaces = agent->active != SLOT_NONE && version > agent->floor;
        agent->former = replaces ? slots_image(agent, agent->active)->version : 0;
        agent->active = agent->receiving;
        agent->floor = version > agent->floor ? version : agent->floor;
        agent->result = SUCCESSFULLY_INSTALLED;
    } else {
        slots_fail(agent, INSTALLATION_FAILURE);
    }
    agent->trial = 0;
    agent->changed = true;
    slots_record(agent);
}

/* Tests the module on trial in the arena of the thread that came for it. */
static void test(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    bool passed = image->arena_bytes <= inference->arena_bytes &&
                  tinymlaas_module_selftest(image, inference->arena);

    inference->version = 0; /* the arena is another's now */
    agent->verdict = passed ? PASSED : FAILED;
}

bool tinymlaas_begin(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    bool on_trial;
    uint8_t slot;

    lock(agent);
    on_trial = agent->trial && agent->verdict == UNTESTED;
    if (on_trial) {
        agent->verdict = TESTING;
    }
    unlock(agent);
    if (on_trial) { /* nobody changes its slot until there is a verdict */
        test(inference);
    }
    lock(agent);
    slot = agent->active;
    if (slot != SLOT_NONE) {
        agent->holders[slot]++;
    }
    unlock(agent);
    if (slot == SLOT_NONE) {
        return false;
    }
    inference->slot = slot;
    inference->image = slots_image(agent, slot);
    if (inference->version != inference->image->version) {
        if (inference->image->arena_bytes > inference->arena_bytes ||
            tinymlaas_module_setup(inference->image, inference->arena) != 0) {
            tinymlaas_end(inference);
            return false;
        }
        inference->version = inference->image->version;
    }
    return true;
}

void tinymlaas_end(struct tinymlaas_inference *inference)
{
    lock(inference->agent);
    inference->agent->holders[inference->slot]--;
    unlock(inference->agent);
    inference->image = 0;
}
