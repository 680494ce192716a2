#include "updater.h"

#include <stddef.h>
#include <string.h>

#include "agent_part.h"
#include "slots.h"

#ifdef TINYMLAAS_WITHOUT_LWM2M

enum { IDENTIFYING_BYTES = 16, MAX_TEXT_BYTES = 120 };
enum { TAG_BYTES = 16, HASH_BLOCK_BYTES = 64, RETAINED_MARK = 0x6b6b6b6b };

static enum tinymlaas_result result_of(const struct tinymlaas_agent *agent, bool done)
{
    return done ? TINYMLAAS_OK : (enum tinymlaas_result)agent->result;
}

/* Ends a call that may have changed the agent's state. */
static enum tinymlaas_result end_call(struct tinymlaas_agent *agent, enum tinymlaas_result result)
{
    slots_retain(agent);
    return result;
}

void tinymlaas_updater_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port)
{
    memset(agent, 0, sizeof *agent);
    agent->port = port;
    slots_start(agent);
}

bool tinymlaas_updater_tick(struct tinymlaas_agent *agent)
{
    bool changed;

    slots_tick(agent);
    changed = agent->changed;
    agent->changed = false;
    slots_retain(agent);
    return changed;
}

/* Returns the header of the open image, as far as it has come. It is in RAM until a whole buffer is written. */
NOINLINE static const struct tinymlaas_image *open_header(const struct tinymlaas_agent *agent)
{
    bool written = agent->received >= TINYMLAAS_WRITE_BYTES || agent->state == DELIVERED;

    return written ? slots_image(agent, agent->receiving) : &agent->unwritten.header;
}

static uint32_t received_bytes(const struct tinymlaas_agent *agent)
{
    return slots_unfinished(agent) || agent->state == DELIVERED ? agent->received : 0;
}

static uint32_t smaller(uint32_t one, uint32_t other)
{
    return one < other ? one : other;
}

/* Begins a new image with its first piece, unless that piece has come before. An image's signature tells it apart. */
static enum tinymlaas_result open_image(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes)
{
    uint32_t known = smaller(smaller(bytes, received_bytes(agent)), sizeof(struct tinymlaas_image));

    if (known > 0 && memcmp(data, open_header(agent), known) == 0) {
        return TINYMLAAS_OK;
    }
    /* The free slot holds the only module that is known to be good while another is on trial. */
    if (slots_phase(agent) != 0 && agent->former != 0) {
        return TINYMLAAS_BUSY;
    }
    if (agent->active != SLOT_NONE && !slots_is_linked(agent, agent->active) && bytes >= IDENTIFYING_BYTES &&
        memcmp(data, slots_image(agent, agent->active), IDENTIFYING_BYTES) == 0) {
        return TINYMLAAS_NOT_NEWER; /* a late copy must not end the transfer of the next image */
    }
    if (!slots_open(agent, FROM_PUSH)) {
        return TINYMLAAS_BUSY;
    }
    agent->attempts++;
    return TINYMLAAS_OK;
}

static enum tinymlaas_result write_piece(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data,
                                         uint32_t bytes, bool last)
{
    enum tinymlaas_result opened = offset == 0 ? open_image(agent, data, bytes) : TINYMLAAS_OK;

    if (opened != TINYMLAAS_OK || agent->state == DELIVERED) { /* whatever follows a whole image is padding */
        return opened;
    }
    if (agent->state == INITIAL && slots_unfinished(agent) && offset <= agent->received) { /* after a reset */
        (void)slots_reopen(agent, FROM_PUSH);
    }
    if (agent->state != DOWNLOAD_STARTED || offset > agent->received) {
        return TINYMLAAS_OUT_OF_TURN;
    }
    if (agent->received - offset > bytes) {
        return TINYMLAAS_OK;
    }
    /* The header is taken first, since it says where the image ends. */
    while (agent->state == DOWNLOAD_STARTED) {
        uint32_t known = agent->received - offset;
        bool has_header = agent->received >= slots_head_bytes(agent->port);
        uint32_t missing = (has_header ? open_header(agent)->bytes : slots_head_bytes(agent->port)) - agent->received;
        bool fills = bytes - known >= missing;

        if (!slots_take(agent, bytes > 0 ? data + known : data, smaller(bytes - known, missing),
                        fills ? !has_header : !last)) {
            return result_of(agent, false);
        }
        if (!fills) {
            break;
        }
    }
    return TINYMLAAS_OK;
}

enum tinymlaas_result tinymlaas_updater_write(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data,
                                              uint32_t bytes, bool last)
{
    return end_call(agent, write_piece(agent, offset, data, bytes, last));
}

enum tinymlaas_result tinymlaas_updater_activate(struct tinymlaas_agent *agent, bool changing)
{
    if (agent->state != DELIVERED) {
        return TINYMLAAS_OUT_OF_TURN;
    }
    return end_call(agent, result_of(agent, slots_install(agent, changing) && slots_try(agent, agent->receiving)));
}

enum tinymlaas_result tinymlaas_updater_return(struct tinymlaas_agent *agent)
{
    uint8_t slot;

    if (agent->trial) {
        return TINYMLAAS_BUSY;
    }
    slot = slots_former(agent);
    if (slots_code(agent->port) != 0 && slot == SLOT_NONE && agent->active != SLOT_LINKED) {
        slot = SLOT_LINKED;
    }
    return slot == SLOT_NONE ? TINYMLAAS_OUT_OF_TURN : end_call(agent, result_of(agent, slots_try(agent, slot)));
}

enum tinymlaas_result tinymlaas_updater_trust(struct tinymlaas_agent *agent, const uint8_t *list, uint32_t bytes)
{
    const struct tinymlaas_key_list *in_force = agent->key_list;

    _Static_assert((int)KEYS_BUSY == (int)TINYMLAAS_BUSY, "the result is passed on");
    if (in_force != 0 && bytes >= sizeof *in_force &&
        memcmp(list + offsetof(struct tinymlaas_key_list, version), &in_force->version,
               sizeof in_force->version) == 0) {
        return TINYMLAAS_NOT_NEWER; /* a list that comes again must not drop the open image */
    }
    return end_call(agent, (enum tinymlaas_result)slots_trust(agent, 0, list, smaller(bytes, sizeof *in_force), false));
}

uint32_t tinymlaas_updater_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES])
{
    return slots_keys(agent, report);
}

void tinymlaas_updater_status(const struct tinymlaas_agent *agent, struct tinymlaas_status *status)
{
    slots_counters(agent, &status->counters);
    status->version = status->counters.version;
    status->received = received_bytes(agent);
    status->received_version = status->received >= slots_head_bytes(agent->port) ? agent->fault_version : 0;
    status->testing = agent->trial != 0;
    status->on_trial = slots_is_on_trial(agent);
    status->fault = (enum tinymlaas_fault)slots_fault(agent, &status->fault_version);
}

/* What a report begins with; docs/reference/device-image-format.md has the whole layout. */
struct report_head {
    uint8_t magic[4];
    uint32_t sequence, count;
    uint32_t arena_bytes, slot_bytes, stack_bytes, lifetime, received, received_version;
    uint8_t fpu, mve, dsp, float_abi, attempts, key_bytes;
    uint16_t state_bytes;
};

/* Appends at most `max_bytes` and a zero, as far as `size` goes; returns the length that the report needs. */
NOINLINE static uint32_t append_text(uint8_t *report, uint32_t used, uint32_t size, const char *text,
                                     uint32_t max_bytes)
{
    for (uint32_t i = 0;; i++) {
        uint8_t letter = text != 0 && i < max_bytes ? (uint8_t)text[i] : 0;

        if (used++ < size) {
            report[used - 1] = letter;
        }
        if (letter == 0) {
            return used;
        }
    }
}

/* Appends the first bytes of HMAC-SHA-256 (RFC 2104). */
static void append_tag(const struct tinymlaas_port *port, const uint8_t *key, uint32_t key_bytes, uint8_t *report,
                       uint32_t bytes)
{
    uint8_t pad[HASH_BLOCK_BYTES], digests[2][32];

    for (uint32_t outer = 0; outer < 2; outer++) {
        for (uint32_t i = 0; i < sizeof pad; i++) {
            pad[i] = (uint8_t)((i < key_bytes ? key[i] : 0) ^ (outer ? 0x5c : 0x36));
        }
        port->hash(port->context, pad, sizeof pad, outer ? digests[0] : report, outer ? 32 : bytes, digests[outer]);
    }
    memcpy(report + bytes, digests[1], TAG_BYTES);
}

/* Returns the next report's count. If that begins again, the sequence must be above that of any earlier start. */
static uint32_t count_report(struct tinymlaas_agent *agent)
{
    struct tinymlaas_retained_reports *retained = agent->port->retained_reports;
    struct tinymlaas_retained_reports *reports = retained != 0 ? retained : &agent->reports;

    if (reports->check != (reports->count ^ RETAINED_MARK)) {
        slots_raise_sequence(agent);
        reports->count = 0;
    }
    reports->check = ++reports->count ^ RETAINED_MARK;
    return reports->count;
}

uint32_t tinymlaas_updater_report(struct tinymlaas_agent *agent, const uint8_t *key, uint32_t key_bytes,
                                  uint8_t *report, uint32_t size)
{
    const struct tinymlaas_port *port = agent->port;
    const struct tinymlaas_image *module = slots_running(agent);
    const char *const texts[] = {port->endpoint, port->maker, port->model,  port->serial,      port->firmware,
                                 port->board,    port->core,  port->system, port->peripherals, port->interface};
    struct report_head head = {
        {'T', 'M', 'L', 'S'}, 0, 0, port->arena_bytes, port->slot_bytes, port->stack_bytes, port->lifetime,
        received_bytes(agent), 0, port->fpu, port->mve, port->dsp, port->float_abi, agent->attempts, 0, 0};
    struct slots_report state;
    uint32_t used = sizeof head;

    _Static_assert(sizeof head == 44, "no compiler pads the head");
    if (size < sizeof head + sizeof state + TINYMLAAS_KEY_REPORT_BYTES) {
        return 0;
    }
    head.count = count_report(agent);
    slots_retain(agent);
    head.sequence = agent->sequence;
    head.received_version = head.received >= slots_head_bytes(port) ? agent->fault_version : 0;
    head.state_bytes = (uint16_t)slots_report(agent, &state);
    memcpy(report + used, &state, head.state_bytes);
    used += head.state_bytes;
    head.key_bytes = (uint8_t)slots_keys(agent, report + used);
    used += head.key_bytes;
    memcpy(report, &head, sizeof head);
    for (uint32_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        used = append_text(report, used, size, texts[i], MAX_TEXT_BYTES);
    }
    used = append_text(report, used, size, module != 0 ? module->name : 0, sizeof module->name);
    if (module != 0 && used < size) {
        used += smaller(tinymlaas_module_interface(module, (char *)report + used, size - used, 0), MAX_TEXT_BYTES);
    }
#ifdef TINYMLAAS_WEIGHTS_ONLY
    if (port->code != 0) { /* behind a zero, so that earlier servers take it for further texts */
        used = append_text(report, used, size, 0, 0) + CODE_NAME_BYTES;
        if (used <= size) {
            slots_name_code(port->code, report + used - CODE_NAME_BYTES);
        }
    }
#endif
    if (used + TAG_BYTES > size) {
        return 0;
    }
    append_tag(port, key, key_bytes, report, used);
    return used + TAG_BYTES;
}

#endif
