/* The constants and accessors that the slots and the transports share. The lowest layer of slots.c. */
#ifndef TINYMLAAS_SLOTS_TYPES_H
#define TINYMLAAS_SLOTS_TYPES_H

#include "agent.h"

#ifdef __GNUC__
#define NOINLINE __attribute__((noinline)) /* inlined into its one caller, it takes more flash or stack */
#else
#define NOINLINE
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

enum { KEYS_BUSY = 1 }; /* from slots_trust, beside these results */

enum { FROM_PUSH, FROM_DELTA, FROM_URI };
enum { UNTESTED, TESTING, PASSED, FAILED };

/* The agent's flags, as the journal has them. IDLE: no inference has succeeded on trial since the last start. */
enum { ON_TRIAL = 0x20, FORMER_ON_TRIAL = 0x40, IDLE_ON_TRIAL = 0x80 };
/* A decision on the module on trial is this, or the fault for which it is given up. */
enum { CONFIRMED = 0xff };
/* How far the resets so far point to a module that is tested or on trial; see slots_trial.h. */
enum { UNSUSPECTED, SUSPECTED, HELD_BACK, REQUESTED };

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

static inline bool slots_is_on_trial(const struct tinymlaas_agent *agent)
{
    return (agent->flags & ON_TRIAL) != 0 && agent->suspension == 0;
}

/* 0: the running module is confirmed, or there is none; 1: a self-test is due; 2: the running module is on trial. */
static inline uint8_t slots_phase(const struct tinymlaas_agent *agent)
{
    return agent->trial ? 1 : slots_is_on_trial(agent) ? 2 : 0;
}

/* Returns a bit for each tensor whose scale may change in an update (tinymlaas_scaled_bit). */
static inline uint32_t slots_scaled(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;

    return port->reads_scales || (port->interface != 0 && port->interface[0] == '*') ? INT32_MAX : agent->scaled;
}

#endif
