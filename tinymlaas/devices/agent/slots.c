#include "slots.h"

#include "comparing.h"
#include "counters.h"
#include "journal.h"
#include "trust.h"

enum { HEADER_BYTES = 240, MOST_TRIES = 2, MOST_STRIKES = 3, USUAL_INFERENCES = 10 };

_Static_assert(sizeof(struct tinymlaas_image) == HEADER_BYTES, "no compiler pads the header");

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

static uint8_t free_slot(const struct tinymlaas_agent *agent)
{
    return agent->active == 0 ? 1 : 0;
}

/* Writes down how things stand. */
static bool save(struct tinymlaas_agent *agent)
{
    struct record record = {
        .floor = agent->floor,
        .active = agent->active,
        .marks = (uint8_t)(agent->receiving | agent->fault << 1 | agent->flags),
        .state = agent->state,
        .result = agent->result,
        .trial = agent->trial,
        .tries = agent->trial ? agent->tries : agent->counters.crashes,
        .resets = agent->counters.resets,
        .successes = (uint8_t)(agent->successes < COMPARED ? agent->successes : COMPARED - 1),
        .former = agent->former,
        .subject = agent->state == INSTALLED ? slots_image(agent, agent->receiving)->version : agent->fault_version,
        .wanted = agent->wanted,
    };

    if ((agent->flags & ON_TRIAL) == 0 && !agent->comparing) {
        record.successes = COMPARED;
    }
    if (slots_unfinished(agent) && agent->received >= TINYMLAAS_WRITE_BYTES) {
        record.state = UNFINISHED;
        record.subject = agent->received - agent->received % TINYMLAAS_WRITE_BYTES;
    }
    return journal_write(agent, &record);
}

#ifdef TINYMLAAS_WITHOUT_LWM2M
void slots_raise_sequence(struct tinymlaas_agent *agent)
{
    struct record latest = {.active = SLOT_NONE};

    agent->sequence = 0;
    journal_read(agent, &latest);
    (void)journal_write(agent, &latest);
}
#endif

void slots_fail(struct tinymlaas_agent *agent, uint8_t result)
{
    agent->state = INITIAL;
    agent->result = result;
}

/* Gives up the module `version`; returns false. */
APART static bool blame(struct tinymlaas_agent *agent, uint8_t fault, uint32_t version)
{
    slots_fail(agent, fault == TINYMLAAS_OTHER_INTERFACE  ? UNSUPPORTED_TYPE
                      : fault == TINYMLAAS_TOO_MUCH_STACK ? OUT_OF_MEMORY
                                                          : INSTALLATION_FAILURE);
    agent->fault = fault;
    agent->fault_version = version;
    agent->trial = 0;
    agent->changed = true;
    return false;
}

uint8_t slots_fault(const struct tinymlaas_agent *agent, uint32_t *version)
{
    bool lost = agent->wanted != agent->counters.version;

    *version = agent->fault != 0 ? agent->fault_version : lost ? agent->wanted : 0;
    return agent->fault != 0 ? agent->fault : lost ? TINYMLAAS_DAMAGED : TINYMLAAS_NO_FAULT;
}

/* Has inferences use another slot, or none. */
static void use(struct tinymlaas_agent *agent, uint8_t slot, bool on_trial)
{
    uint32_t series = counters_series(agent->port);

    lock(agent);
    counters_begin(agent, slot == SLOT_NONE ? 0 : slots_image(agent, slot), series);
    memset(&agent->comparison, 0, sizeof agent->comparison);
    agent->comparing = false;
    agent->successes = 0;
    agent->has_succeeded = false;
    agent->decision = 0;
    agent->active = slot;
    agent->flags = on_trial && slot != SLOT_NONE ? ON_TRIAL | IDLE_ON_TRIAL : 0;
    unlock(agent);
    agent->changed = true;
}

/* Returns the result that an image in `slot` deserves by its header alone, or 0. That of an image which is still to be
 * written is in RAM. */
static uint8_t judged(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image, uint8_t slot)
{
    const struct tinymlaas_port *port = agent->port;
    const uint32_t former_bytes = image == &agent->unwritten.header ? 0 : port->former_slot_bytes;
    const uint8_t *head = (const uint8_t *)image + sizeof image->signature;

    if (memcmp(head, "TMLI\1\0\360", 8) != 0 || strncmp(image->core, port->core, sizeof image->core) != 0 ||
        image->fpu > port->fpu || image->mve > port->mve || image->dsp > port->dsp ||
        (image->address != UINT32_MAX && image->address != (uintptr_t)port->slots[slot])) {
        return UNSUPPORTED_TYPE;
    }
    if (signer_of(agent, image) == 0) {
        return INTEGRITY_FAILURE;
    }
    if ((image->bytes > port->slot_bytes && image->bytes > former_bytes) || image->bytes < HEADER_BYTES) {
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

    if (!is_readable(agent->port, image, image->bytes)) {
        return false;
    }
    agent->port->hash(agent->port->context, 0, 0, (const uint8_t *)image + HEADER_BYTES,
                      image->bytes - HEADER_BYTES, digest);
    return memcmp(digest, image->content_digest, sizeof digest) == 0;
}

static bool needs_more_stack(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    return port->stack_bytes != 0 && image->stack_bytes > port->stack_bytes;
}

static uint32_t interface_of(const struct tinymlaas_image *image)
{
    uint32_t digest;

    (void)tinymlaas_module_interface(image, 0, 0, &digest);
    return digest;
}

static bool is_declared(const struct tinymlaas_port *port)
{
    return port->interface != 0 && port->interface[0] != 0;
}

/* Whether the firmware says that it is written for other inputs or outputs. */
static bool is_undesired(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    uint32_t digest = TINYMLAAS_DIGEST;

    if (!is_declared(port) || port->interface[0] == '*') {
        return false;
    }
    for (const char *at = port->interface; *at != 0; at++) {
        digest = tinymlaas_digest(digest, at, *at != ' ');
    }
    return digest != interface_of(image);
}

/* Returns the fault for which what a slot holds must not run, or 0. */
static uint8_t examined(const struct tinymlaas_agent *agent, uint8_t slot)
{
    const struct tinymlaas_image *image = slots_image(agent, slot);

    if (!is_readable(agent->port, image, HEADER_BYTES) || judged(agent, image, slot) != 0 || !is_whole(agent, image)) {
        return TINYMLAAS_DAMAGED;
    }
    return needs_more_stack(agent->port, image) ? TINYMLAAS_TOO_MUCH_STACK
           : is_undesired(agent->port, image)   ? TINYMLAAS_OTHER_INTERFACE
                                                : TINYMLAAS_NO_FAULT;
}

static bool holds(const struct tinymlaas_agent *agent, uint8_t slot, uint32_t version)
{
    return version != 0 && examined(agent, slot) == 0 && slots_image(agent, slot)->version == version;
}

uint8_t slots_former(const struct tinymlaas_agent *agent)
{
    return holds(agent, free_slot(agent), agent->former) ? free_slot(agent) : SLOT_NONE;
}

/* Has inferences compare the active module with the former one, if that is whole and takes the same inputs. */
APART static void compare_with_former(struct tinymlaas_agent *agent)
{
    if (agent->port->compared_inferences != TINYMLAAS_NO_COMPARISON && slots_former(agent) != SLOT_NONE &&
        interface_of(slots_image(agent, 0)) == interface_of(slots_image(agent, 1))) {
        comparing_begin(agent);
    }
}

/* Leaves the active module for the former one, or for none. A package that is on its way would go to the slot of
 * what runs then, or be decoded from what is damaged, and is dropped. */
static void fall_back(struct tinymlaas_agent *agent)
{
    use(agent, slots_former(agent), (agent->flags & FORMER_ON_TRIAL) != 0);
    agent->former = 0;
    agent->trial = 0;
    slots_fail(agent, RESULT_INITIAL);
}

static void end_trial(struct tinymlaas_agent *agent, uint8_t decision)
{
    uint32_t version = agent->counters.version;

    if (decision == CONFIRMED) {
        agent->flags &= FORMER_ON_TRIAL;
        agent->changed = true;
        if (agent->port->crashed == 0) { /* they were only suspected, and the server would take the module back */
            agent->counters.crashes = 0;
        }
    } else {
        fall_back(agent);
        agent->wanted = agent->counters.version;
        (void)blame(agent, decision, version);
    }
    (void)save(agent); /* if this fails, the trial goes on after the next reset */
}

void slots_check(struct tinymlaas_agent *agent)
{
    uint8_t fault = agent->active == SLOT_NONE ? 0 : examined(agent, agent->active);

    if (fault != 0) { /* not recorded yet: a firmware that is reverted may find the module fit again */
        fall_back(agent);
        agent->fault = fault == TINYMLAAS_DAMAGED ? 0 : fault;
        agent->fault_version = agent->wanted;
    }
}

/* With no record at all, a signed image in slot 0 can only be the factory's: the agent records before it writes one. */
static void adopt_factory_image(struct tinymlaas_agent *agent)
{
    if (examined(agent, 0) == 0) {
        use(agent, 0, false);
        agent->floor = agent->wanted = agent->counters.version;
        agent->state = INSTALLED;
        agent->result = SUCCESSFULLY_INSTALLED;
        (void)save(agent);
    }
}

/* Counts the reset that the active module has just been through. */
static void count_reset(struct tinymlaas_agent *agent, bool crashed)
{
    struct tinymlaas_counters *counters = &agent->counters;
    bool on_trial = (agent->flags & ON_TRIAL) != 0, knows = agent->port->crashed != 0;
    bool strike = (knows ? crashed : (agent->flags & IDLE_ON_TRIAL) != 0) && counters->crashes < UINT8_MAX;

    if (!on_trial && !strike && counters->resets == UINT8_MAX) {
        return; /* which bounds the wear of a device that resets whenever it wakes */
    }
    counters->resets = (uint8_t)(counters->resets + (counters->resets < UINT8_MAX));
    counters->crashes = (uint8_t)(counters->crashes + strike);
    agent->successes = strike ? 0 : agent->successes;
    agent->flags |= on_trial ? IDLE_ON_TRIAL : 0;
    /* The former module may be what crashes. One suspected crash is usual: a device sleeps after the activation. */
    if (counters->crashes > !knows) {
        agent->comparing = false;
    }
    /* Crashes that cannot be counted would never end. */
    if ((on_trial && counters->crashes >= MOST_STRIKES) || (!save(agent) && on_trial && strike)) {
        end_trial(agent, knows ? TINYMLAAS_CRASHED : TINYMLAAS_RESETS);
    }
}

void slots_count(struct tinymlaas_transfer *transfer, const uint8_t *data, uint32_t bytes)
{
    uint32_t crc = ~transfer->crc;

    transfer->bytes += bytes;
    for (; bytes > 0; bytes--) {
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
    const struct tinymlaas_port *port = agent->port;
    uint32_t step = port->erase_bytes != 0 ? port->erase_bytes : port->slot_bytes;
    uint32_t least = slots_image(agent, agent->receiving)->bytes / 16;

    while (step % TINYMLAAS_WRITE_BYTES != 0 || step < 2048 || step < least) {
        step *= 2;
    }
    return step;
}

/* Takes up the image of which so many bytes were written before the reset. The trusted keys may have changed. */
static void find_unfinished(struct tinymlaas_agent *agent, uint32_t written)
{
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);

    if (written > agent->port->slot_bytes || !is_readable(agent->port, image, written)) {
        return;
    }
    agent->unwritten.header = *image; /* judged as one that has just arrived, for which retired keys do not count */
    if (judged(agent, &agent->unwritten.header, agent->receiving) == 0) {
        agent->received = written - written % checkpoint_bytes(agent);
        agent->result = agent->received != 0 ? CONNECTION_LOST : RESULT_INITIAL;
        agent->fault_version = image->version;
        slots_count(&agent->package, (const uint8_t *)image, agent->received);
    }
}

/* Without a clock, each tick counts as a second. Comparisons count so too while the clock reads 0: firmware without
 * LwM2M may never have filled in the one of the port's template. */
APART static uint32_t read_clock(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint32_t seconds = port->seconds != 0 ? port->seconds(port->context) : agent->now + 1;

    agent->now = seconds != 0 ? seconds : agent->now + 1;
    return seconds;
}

void slots_start(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct record latest = {.active = SLOT_NONE};
    bool crashed = port->crashed != 0 && port->crashed(port->context);

    journal_read(agent, &latest);
    trust_start(agent);
    agent->floor = latest.floor;
    agent->former = latest.former;
    agent->active = latest.active < 2 ? latest.active : SLOT_NONE;
    agent->receiving = latest.marks & 1;
    agent->fault = latest.marks >> 1 & 15;
    agent->fault_version = latest.subject;
    agent->flags = latest.marks & (ON_TRIAL | FORMER_ON_TRIAL | IDLE_ON_TRIAL);
    agent->wanted = latest.wanted != 0 || agent->active == SLOT_NONE ? latest.wanted : latest.floor;
    agent->result = agent->fault != 0 ? latest.result : RESULT_INITIAL;
    agent->checked_at = read_clock(agent);
    if (agent->sequence == 0) {
        adopt_factory_image(agent);
        return;
    }
    slots_check(agent);
    if (agent->active != SLOT_NONE && agent->active != latest.active) {
        return; /* the former module has taken over */
    }
    if (agent->active != SLOT_NONE) {
        counters_resume(agent, slots_image(agent, agent->active));
        agent->counters.resets = latest.resets;
        agent->counters.crashes = latest.trial || latest.wanted == 0 ? 0 : latest.tries;
        agent->successes = latest.successes;
        agent->wanted = latest.wanted != 0 ? latest.wanted : agent->counters.version;
        /* A device that loses its RAM at each wake never counts to the end, so its resets end the comparison. */
        if (latest.successes != COMPARED && latest.resets != UINT8_MAX) {
            compare_with_former(agent);
        }
    }
    if (latest.state == UNFINISHED && agent->active == latest.active) {
        find_unfinished(agent, latest.subject);
    }
    if (latest.state == INSTALLED &&
        (agent->receiving == agent->active || holds(agent, agent->receiving, latest.subject))) {
        agent->state = INSTALLED;
        agent->result = latest.result;
        agent->trial = latest.trial;
    }
    if (agent->trial) { /* a test has ended with a reset, or never begun */
        agent->tries = (uint8_t)(latest.tries + (crashed || port->crashed == 0));
        if (agent->tries > MOST_TRIES) { /* at once: the active module may crash before any tick */
            agent->verdict = FAILED;
            slots_tick(agent);
        } else if (agent->tries != latest.tries && !save(agent)) {
            (void)blame(agent, TINYMLAAS_FLASH_ERROR, latest.subject);
        }
    } else if (agent->active != SLOT_NONE) {
        count_reset(agent, crashed);
    }
}

uint32_t slots_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES])
{
    enum { HEAD = sizeof(uint32_t) + FINGERPRINT_BYTES, MOST = (TINYMLAAS_KEY_REPORT_BYTES - HEAD) / FINGERPRINT_BYTES };
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_keys in_force = trusted(agent);

    if (port->verify_with == 0 || in_force.count > MOST) { /* a part of them would pass for all */
        return 0;
    }
    memset(report, 0, HEAD);
    memcpy(report, &in_force.version, sizeof in_force.version);
    if (takes_key_lists(port)) {
        fingerprint(port, in_force.root, report + sizeof in_force.version);
    }
    for (uint32_t i = 0; i < in_force.count; i++) {
        fingerprint(port, in_force.keys[i], report + HEAD + i * FINGERPRINT_BYTES);
    }
    return HEAD + in_force.count * FINGERPRINT_BYTES;
}

/* Puts a list into force. One record commits it, the end of a module whose key it revokes, and the lowered floor. */
static bool adopt_key_list(struct tinymlaas_agent *agent, struct tinymlaas_key_list *list)
{
    const struct tinymlaas_key_list *before = agent->key_list;
    uint32_t floor = agent->floor, newest = prepare_for_journal(agent, list);

    agent->comparing = false; /* the list may revoke the former module's key */
    agent->floor = newest < floor ? newest : floor;
    agent->key_list = list;
    if (agent->active != SLOT_NONE && signer_of(agent, slots_image(agent, agent->active)) == 0) {
        end_trial(agent, TINYMLAAS_REVOKED);
    } else {
        (void)save(agent);
    }
    if (agent->key_list != list) { /* the journal has it */
        agent->changed = true; /* not after a failure: the server would answer that report with the list again */
        return true;
    }
    agent->key_list = before;
    agent->floor = floor;
    return false;
}

uint8_t slots_trust(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data, uint32_t bytes, bool more)
{
    struct tinymlaas_key_list *list = &agent->unwritten.key_list;

    if (!takes_key_lists(agent->port) || offset > sizeof *list || bytes > sizeof *list - offset) {
        return UNSUPPORTED_TYPE;
    }
    if (agent->trial) {
        return KEYS_BUSY;
    }
    /* A package on its way was admitted by the former keys, and its buffer is needed. */
    if (slots_unfinished(agent) || (agent->state != INITIAL && agent->receiving != agent->active)) {
        slots_fail(agent, RESULT_INITIAL);
    }
    agent->received = 0;
    memcpy((uint8_t *)list + offset, data, bytes);
    if (more) {
        return 0;
    }
    if (offset + bytes != sizeof *list || list->count - 1 >= sizeof list->keys / sizeof *list->keys) {
        return UNSUPPORTED_TYPE;
    }
    if (list->version <= trusted(agent).version) {
        return OLDER_VERSION;
    }
    return !is_authorised(agent, list) ? INTEGRITY_FAILURE : adopt_key_list(agent, list) ? 0 : INSTALLATION_FAILURE;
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
    if (!slots_unfinished(agent) || agent->received < HEADER_BYTES ||
        (source == FROM_DELTA) != (agent->source == FROM_DELTA)) {
        return slots_open(agent, source);
    }
    agent->source = source;
    agent->state = DOWNLOAD_STARTED;
    agent->result = DOWNLOADING;
    return true;
}

/* Judges the header while it is still in RAM, so that a package that is refused costs no former module. */
static bool admit(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_image *image = &agent->unwritten.header;
    uint8_t wrong = judged(agent, image, agent->receiving);

    agent->fault = 0;
    if (wrong == 0 && image->version <= agent->floor &&
        (image->version != agent->wanted || agent->wanted == agent->counters.version || image->version == 0)) {
        wrong = OLDER_VERSION; /* but what was lost to damage may come again */
    }
    if (wrong != 0) {
        slots_fail(agent, wrong);
        (void)save(agent); /* what was installed before stays withdrawn after a reset */
        return false;
    }
    agent->fault_version = image->version;
    if (needs_more_stack(agent->port, image)) {
        return blame(agent, TINYMLAAS_TOO_MUCH_STACK, image->version);
    }
    agent->former = 0;
    agent->comparing = false;
    return save(agent) || blame(agent, TINYMLAAS_FLASH_ERROR, image->version);
}

/* Writes the last `bytes` that were received, after erasing the pages that they are the first to reach. */
APART static bool write_down(struct tinymlaas_agent *agent, uint32_t bytes)
{
    const struct tinymlaas_port *port = agent->port;
    const uint8_t *slot = port->slots[agent->receiving];
    uint32_t offset = agent->received - bytes, page = port->erase_bytes != 0 ? port->erase_bytes : port->slot_bytes;

    for (uint32_t at = (offset + page - 1) / page * page; at < agent->received; at += page) {
        if (!port->erase(port->context, slot + at, page)) {
            return false;
        }
    }
    return program(port, slot + offset, agent->unwritten.bytes, bytes);
}

bool slots_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool more)
{
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    uint32_t held = agent->received % TINYMLAAS_WRITE_BYTES;

    if (bytes > agent->port->slot_bytes - agent->received) {
        slots_fail(agent, NOT_ENOUGH_STORAGE);
        return false;
    }
    do {
        if (bytes > 0) {
            agent->unwritten.bytes[held++] = *data++;
            bytes--;
            if (++agent->received == HEADER_BYTES && !admit(agent)) {
                return false;
            }
        }
        if (held == TINYMLAAS_WRITE_BYTES || (!more && bytes == 0 && held > 0 && agent->received >= HEADER_BYTES)) {
            if (!write_down(agent, held)) {
                return blame(agent, TINYMLAAS_FLASH_ERROR, agent->fault_version);
            }
            held = 0;
            if (agent->received % checkpoint_bytes(agent) == 0 && agent->received < image->bytes) {
                (void)save(agent); /* if this fails, more is sent again after a reset */
            }
        }
    } while (bytes > 0);
    if (more) {
        return true;
    }
    if (agent->received < HEADER_BYTES || agent->received != image->bytes || !is_whole(agent, image)) {
        slots_fail(agent, INTEGRITY_FAILURE);
        return false;
    }
    agent->state = DELIVERED;
    agent->result = SUCCESSFULLY_DOWNLOADED;
    return true;
}

/* Whether a tensor that the firmware reads or writes as bytes would stand for other numbers than in `running`. */
static bool has_other_scales(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                             const struct tinymlaas_image *running)
{
    for (uint32_t i = 0; i < (uint32_t)image->inputs + image->outputs; i++) {
        const float *scale = &tinymlaas_tensors(image)[i].scale; /* the zero point follows it */
        if ((slots_scaled(agent) & tinymlaas_scaled_bit(i)) == 0 &&
            memcmp(scale, &tinymlaas_tensors(running)[i].scale, 8) != 0) {
            return true;
        }
    }
    return false;
}

bool slots_install(struct tinymlaas_agent *agent, bool changing)
{
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    bool refused = is_undesired(agent->port, image);

    if (!refused && !changing && agent->active != SLOT_NONE) {
        const struct tinymlaas_image *running = slots_image(agent, agent->active);
        refused = interface_of(image) == interface_of(running) ? has_other_scales(agent, image, running)
                                                               : !is_declared(agent->port);
    }
    if (refused) {
        return blame(agent, TINYMLAAS_OTHER_INTERFACE, image->version);
    }
    agent->state = INSTALLED;
    agent->result = SUCCESSFULLY_INSTALLED;
    return save(agent) || blame(agent, TINYMLAAS_FLASH_ERROR, image->version);
}

bool slots_try(struct tinymlaas_agent *agent, uint8_t slot)
{
    agent->receiving = slot;
    agent->state = INSTALLED;
    agent->fault = 0;
    agent->tries = 1;
    agent->verdict = TESTING; /* by nobody, until a crash in the test would be counted */
    agent->trial = 1;
    if (!save(agent)) {
        return blame(agent, TINYMLAAS_FLASH_ERROR, slots_image(agent, slot)->version);
    }
    agent->verdict = UNTESTED;
    return true;
}

bool slots_stop(struct tinymlaas_agent *agent)
{
    use(agent, SLOT_NONE, false);
    agent->wanted = agent->former = agent->fault = 0;
    return save(agent) || blame(agent, TINYMLAAS_FLASH_ERROR, 0);
}

/* Makes the module that has passed its test the active one: in the journal first, or a reset would undo it. */
APART static void activate(struct tinymlaas_agent *agent)
{
    uint32_t version = slots_image(agent, agent->receiving)->version;
    bool returning = version == agent->former, on_trial = !returning || (agent->flags & FORMER_ON_TRIAL) != 0;
    uint8_t behind = !returning && (agent->flags & ON_TRIAL) != 0 ? FORMER_ON_TRIAL : 0;
    struct record next = {
        .floor = version > agent->floor ? version : agent->floor,
        .active = agent->receiving,
        .marks = (uint8_t)(agent->receiving | (on_trial ? ON_TRIAL | IDLE_ON_TRIAL : 0) | behind),
        .state = INSTALLED,
        .result = SUCCESSFULLY_INSTALLED,
        .former = returning ? 0 : agent->counters.version,
        .subject = version,
        .wanted = version,
    };

    if (!journal_write(agent, &next)) {
        (void)blame(agent, TINYMLAAS_FLASH_ERROR, version);
        (void)save(agent); /* or the next start would activate what was just reported as failed */
        return;
    }
    use(agent, agent->receiving, on_trial);
    agent->flags |= behind;
    agent->floor = next.floor;
    agent->former = next.former;
    agent->wanted = version;
    agent->result = SUCCESSFULLY_INSTALLED;
    agent->trial = 0;
    compare_with_former(agent);
}

static void follow_trial(struct tinymlaas_agent *agent)
{
    uint16_t enough = agent->port->trial_inferences != 0 ? agent->port->trial_inferences : USUAL_INFERENCES;
    uint8_t decision = agent->decision;

    if (decision == 0 && agent->counters.errors >= MOST_STRIKES) {
        decision = TINYMLAAS_ERRORS;
    } else if (decision == 0 && enough != TINYMLAAS_UNTIL_CONFIRMED && agent->successes >= enough) {
        decision = CONFIRMED;
    }
    if (decision != 0) {
        end_trial(agent, decision);
    } else if (agent->has_succeeded && (agent->flags & IDLE_ON_TRIAL) != 0) { /* one record for each start */
        agent->flags &= ON_TRIAL | FORMER_ON_TRIAL;
        (void)save(agent);
    }
}

void slots_tick(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint32_t now = read_clock(agent);
    uint8_t verdict = agent->verdict;

    if (agent->trial) {
        if (verdict == PASSED) {
            activate(agent);
        } else if (verdict == FAILED) {
            (void)blame(agent, TINYMLAAS_FAILED_SELFTEST, slots_image(agent, agent->receiving)->version);
            (void)save(agent);
        }
    } else if (port->check_seconds != 0 && now - agent->checked_at >= port->check_seconds) {
        agent->checked_at = now;
        slots_check(agent);
    } else if ((agent->flags & ON_TRIAL) != 0) {
        follow_trial(agent);
    } else if (agent->comparing && has_compared_enough(agent)) {
        agent->comparing = false;
        agent->changed = true;
        (void)save(agent);
    }
}

void slots_counters(const struct tinymlaas_agent *agent, struct tinymlaas_counters *counters)
{
    lock(agent);
    *counters = agent->counters;
    unlock(agent);
}

uint32_t slots_report(const struct tinymlaas_agent *agent, struct slots_report *report)
{
    _Static_assert(sizeof *report == 300, "no compiler pads a report");
    report->phase = slots_phase(agent);
    report->has_former = agent->former != 0;
    report->fault = slots_fault(agent, &report->fault_version);
    report->result = agent->result;
    report->floor = agent->floor;
    report->scaled = slots_scaled(agent);
    report->keys_version = trusted(agent).version;
    lock(agent);
    report->counters = agent->counters;
    report->comparison = agent->comparison;
    unlock(agent);
    report->comparison.state |= agent->comparing;
    return report->comparison.former != 0 ? sizeof *report : offsetof(struct slots_report, comparison);
}

/* What follows runs in the threads that infer. */

/* Tests the new module in the arena of the thread that came for it. */
static void test(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    bool passed = image->arena_bytes <= inference->arena_bytes &&
                  tinymlaas_module_selftest(image, inference->arena);

    inference->version = 0; /* the arena is another's now */
    agent->verdict = passed ? PASSED : FAILED;
}

static void succeed(struct tinymlaas_agent *agent)
{
    agent->successes = (uint16_t)(agent->successes + (agent->successes < UINT16_MAX));
    agent->has_succeeded = true;
}

bool tinymlaas_begin(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    bool due;
    uint8_t slot;

    lock(agent);
    due = agent->trial && agent->verdict == UNTESTED;
    if (due) {
        agent->verdict = TESTING;
    }
    unlock(agent);
    if (due) { /* nobody changes its slot until there is a verdict */
        test(inference);
    }
    lock(agent);
    /* If the last start did not live to activate the new module, the active one may be what crashes. */
    slot = agent->trial && agent->verdict == PASSED && agent->tries > 1 ? agent->receiving : agent->active;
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
        inference->version = 0;
        inference->has_former = false;
        if (inference->image->arena_bytes > inference->arena_bytes ||
            tinymlaas_module_setup(inference->image, inference->arena) != 0) {
            tinymlaas_end(inference);
            return false;
        }
        inference->version = inference->image->version;
    }
    return true;
}

APART static uint32_t microseconds(const struct tinymlaas_port *port)
{
    return port->microseconds != 0 ? port->microseconds(port->context) : 0;
}

int32_t tinymlaas_run(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    struct tinymlaas_counters *counters = &agent->counters;
    bool saturated = tinymlaas_module_saturated(inference->image, inference->arena); /* the run overwrites inputs */
    bool fresh = false;
    const uint8_t *copy = run_former(inference, &fresh);
    uint32_t began = microseconds(agent->port), eighths = 0;
    int32_t status = tinymlaas_module_run(inference->image, inference->arena);
    uint32_t took = microseconds(agent->port) - began;
    uint32_t found = 0;

    if (status == 0 && !tinymlaas_module_finite(inference->image, inference->arena)) {
        status = TINYMLAAS_NOT_FINITE;
    } else if (status == 0) {
        found = tinymlaas_module_class(inference->image, inference->arena, &eighths);
    }
    lock(agent);
    agent->has_run = true;
    if (counters->version == inference->version) {
        counters->inferences++;
        counters->saturated += saturated;
        if (status != 0) { /* a broken sensor that delivers NaN is not the module's fault */
            counters->errors += status != TINYMLAAS_NOT_FINITE || !saturated;
        } else {
            succeed(agent);
            add_time(agent, took);
            add_to(counters->classes, 16, found % 16);
            add_to(counters->confidence, 8, eighths);
        }
        counters_retain(agent);
    }
    unlock(agent);
    return copy != 0 ? finish_comparison(inference, copy, fresh, status) : status;
}

void tinymlaas_end(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;

    lock(agent);
    agent->holders[inference->slot]--;
    /* Firmware that knows nothing of trials may call the module itself, and would stay on trial for ever. */
    if (!agent->has_run && agent->port->trial_inferences == 0 && agent->counters.version == inference->version) {
        succeed(agent);
    }
    unlock(agent);
    inference->image = 0;
}

static void decide(const struct tinymlaas_inference *inference, uint8_t decision)
{
    struct tinymlaas_agent *agent = inference->agent;

    lock(agent);
    if (agent->counters.version == inference->version && agent->decision != TINYMLAAS_REJECTED) {
        agent->decision = decision;
    }
    unlock(agent);
}

void tinymlaas_confirm(const struct tinymlaas_inference *inference)
{
    decide(inference, CONFIRMED);
}

void tinymlaas_reject(const struct tinymlaas_inference *inference)
{
    decide(inference, TINYMLAAS_REJECTED);
}
