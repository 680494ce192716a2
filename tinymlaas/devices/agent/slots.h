/* The two slots for modules, and the journal that says which of them is active. */
#ifndef TINYMLAAS_SLOTS_H
#define TINYMLAAS_SLOTS_H

#include "agent.h"

#ifdef __GNUC__
#define APART __attribute__((noinline)) /* inlined into its one caller, it takes more flash or stack */
#else
#define APART
#endif

/* The linked weights count as a third slot, which is never written, verified or on trial. */
enum { SLOT_LINKED = 2, SLOT_NONE = 0xff };

/* Update State and Update Result of LwM2M's object 9, version 1.0. */
enum { INITIAL, DOWNLOAD_STARTED, DOWNLOADED, DELIVERED, INSTALLED };
enum {
    RESULT_INITIAL,
    DOWNLOADING,
    SUCCESSFULLY_INSTALLED,
    SUCCESSFULLY_DOWNLOADED,
    NOT_ENOUGH_STORAGE = 50,
    OUT_OF_MEMORY,
    CONNECTION_LOST,
    INTEGRITY_FAILURE,
    UNSUPPORTED_TYPE,
    INVALID_URI = 56,
    OLDER_VERSION, /* "device defined update error" */
    INSTALLATION_FAILURE
};

enum { FROM_PUSH, FROM_DELTA, FROM_URI };
enum { UNTESTED, TESTING, PASSED, FAILED };

/* The agent's flags, as the journal has them. IDLE: no inference has succeeded on trial since the last start. */
enum { ON_TRIAL = 0x20, FORMER_ON_TRIAL = 0x40, IDLE_ON_TRIAL = 0x80 };
/* A decision on the module on trial is this, or the fault for which it is given up. */
enum { CONFIRMED = 0xff };

#ifdef TINYMLAAS_WEIGHTS_ONLY
#define slots_code(port) ((port)->code)
#else
#define slots_code(port) ((void)(port), (const struct tinymlaas_code *)0)
#endif

/* Tells one firmware's linked weights from another's. It takes the place of their image's signature. */
struct linked_id {
    uint32_t code;    /* the start of the code id */
    uint32_t weights; /* the start of their SHA-256; 0 if an earlier release has written NAME_code.c */
};

static inline struct linked_id slots_linked_id(const struct tinymlaas_port *port)
{
    const struct tinymlaas_code *code = slots_code(port);
    struct linked_id id = {0, 0};

    if (code != 0) {
        memcpy(&id.code, code->linked->signature, sizeof id.code);
        memcpy(&id.weights, code->linked->signature + sizeof id.code, sizeof id.weights);
    }
    return id;
}

static inline bool slots_is_linked(const struct tinymlaas_agent *agent, uint8_t slot)
{
    return slots_code(agent->port) != 0 && slot == SLOT_LINKED;
}

/* Returns how many bytes of an image are judged before any is written. */
static inline uint32_t slots_head_bytes(const struct tinymlaas_port *port)
{
    return (uint32_t)(sizeof(struct tinymlaas_image) + (slots_code(port) != 0 ? sizeof(struct tinymlaas_weights) : 0));
}

static inline const struct tinymlaas_image *slots_image(const struct tinymlaas_agent *agent, uint8_t slot)
{
    const struct tinymlaas_code *code = slots_code(agent->port);

    if (code != 0 && slot == SLOT_LINKED) {
        return code->linked;
    }
    return (const struct tinymlaas_image *)(const void *)agent->port->slots[slot];
}

/* 0: the running module is confirmed, or there is none; 1: a self-test is due; 2: the running module is on trial. */
static inline uint8_t slots_phase(const struct tinymlaas_agent *agent)
{
    return agent->trial ? 1 : (agent->flags & ON_TRIAL) != 0 ? 2 : 0;
}

/* All that changes while a firmware runs; sent as it lies in memory (docs/device-image-format.md). */
struct slots_report {
    uint8_t phase, has_former, fault, result;
    uint32_t floor, fault_version, scaled, keys_version;
    struct tinymlaas_counters counters;
    struct tinymlaas_comparison comparison;
};

/* Fills in a report; returns its length, which leaves out the comparison if there is none. */
uint32_t slots_report(const struct tinymlaas_agent *agent, struct slots_report *report);

/* Raises `sequence` for all later starts. It repeats the latest record, so that what is not recorded stays so. */
void slots_raise_sequence(struct tinymlaas_agent *agent);

/* Finds the module that was active, or after a wake restores all of `agent`. That has its port, and zeros. */
void slots_start(struct tinymlaas_agent *agent);

/* Keeps the agent's state for a wake. The agent's thread calls it before it returns to the firmware. */
void slots_retain(struct tinymlaas_agent *agent);

/* Writes the version of the keys in force and their fingerprints; returns the length, 0 if the port hides them. */
uint32_t slots_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES]);

/* Takes a piece of a key list, and with the last one puts the list into force. Returns 0, KEYS_BUSY while a self-test
 * is due, or the Update Result that says why the list is refused. */
enum { KEYS_BUSY = 1 };
uint8_t slots_trust(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data, uint32_t bytes, bool more);

/* Begins a new package, which only `source` may continue; false while its slot is in use. */
bool slots_open(struct tinymlaas_agent *agent, uint8_t source);

/* Whether a package is unfinished and may go on: it is on its way, or was when the link or the power was lost. */
static inline bool slots_unfinished(const struct tinymlaas_agent *agent)
{
    return agent->state == DOWNLOAD_STARTED || (agent->state == INITIAL && agent->result == CONNECTION_LOST);
}

/* Like slots_open, but keeps what has come of an unfinished image, in case its rest follows. */
bool slots_reopen(struct tinymlaas_agent *agent, uint8_t source);

/* Counts bytes that have come of a package. */
void slots_count(struct tinymlaas_transfer *transfer, const uint8_t *data, uint32_t bytes);

/* Returns a bit for each tensor whose scale may change in an update (tinymlaas_scaled_bit). */
static inline uint32_t slots_scaled(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;

    return port->reads_scales || (port->interface != 0 && port->interface[0] == '*') ? INT32_MAX : agent->scaled;
}

/* Takes the next `bytes` of the package; false if that has ended it (`result` says why). */
bool slots_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool more);

void slots_fail(struct tinymlaas_agent *agent, uint8_t result);

/* These three return false if they could not do it; `result` and `fault` say why. */

/* Installs the delivered package. `changing`: its inputs and outputs may differ from the running module's. */
bool slots_install(struct tinymlaas_agent *agent, bool changing);
/* Has the module in a slot tested, and used if it passes. The linked weights are used at once. */
bool slots_try(struct tinymlaas_agent *agent, uint8_t slot);
/* Stops using the active module; the linked weights then run, if there are any. */
bool slots_stop(struct tinymlaas_agent *agent);

/* Returns the slot of the module that the active one replaced, if that is still whole; else SLOT_NONE. */
uint8_t slots_former(const struct tinymlaas_agent *agent);

/* Returns an enum tinymlaas_fault, and the version that it is about. */
uint8_t slots_fault(const struct tinymlaas_agent *agent, uint32_t *version);

/* Copies the counters, which other threads write. */
void slots_counters(const struct tinymlaas_agent *agent, struct tinymlaas_counters *counters);

/* Verifies the running module again, and leaves it if it is damaged. */
void slots_check(struct tinymlaas_agent *agent);

/* Acts on the verdict of a test, and on how a trial goes. */
void slots_tick(struct tinymlaas_agent *agent);

#endif
