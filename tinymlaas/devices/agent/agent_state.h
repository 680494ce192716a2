/* The agent's state, for which a firmware provides the memory. Include agent.h for it. */
#ifndef TINYMLAAS_AGENT_STATE_H
#define TINYMLAAS_AGENT_STATE_H

#include "agent_port.h"

#ifdef __cplusplus
extern "C" {
#endif

/* How an exchange with the server stands that the agent has begun. */
struct tinymlaas_exchange {
    uint8_t kind, tries;
    bool acknowledged; /* the answer will come in a message of its own */
    uint16_t id, bytes;
    uint8_t token[4];
    uint32_t since;
};

/* How far the reading of a delta has come; see delta.c. */
struct tinymlaas_delta {
    uint32_t base, total, range, code;
#ifdef TINYMLAAS_COMPRESSED_IMAGES
    uint16_t chances[256];
#else
    uint16_t chances[10];
#endif
    uint8_t history, made, kept;
    uint8_t rest[16], output[32];
};

/* What has come of a package, and the CRC-32 of it; `skipped` is added to the offsets of a rest (resume.h). */
struct tinymlaas_transfer {
    uint32_t bytes, crc, skipped;
};

/* A path whose changes the server wants to hear of; `content` is a digest of what it knows. */
struct tinymlaas_observation {
    uint8_t token[8], token_bytes, segments;
    bool watched;
    uint16_t accept, id, path[4];
    uint32_t content, sent_at, confirmed_at;
    uint32_t periods[2]; /* the attributes pmin and pmax, in seconds */
};

/* A self-test that is spread over calls; see slots_selftest.h. */
struct tinymlaas_spread_test {
    struct tinymlaas_test_progress progress;
    const uint8_t *arena; /* of the inference that runs it, once it has begun */
    uint32_t digest;      /* of its part of that arena */
    uint32_t seconds;     /* since it became due */
    uint32_t other_calls; /* by other threads, since its last inference */
    bool has_verified_active; /* when it became due */
    bool has_reset_state;     /* of the active module, for want of room */
    uint8_t decision;         /* by the firmware, if the module has answered before its activation */
    uint32_t version;         /* of the module, once the test has ended */
};

/* The agent's state; its fields are its own. The small ones come first, where short instructions reach them. */
struct tinymlaas_agent {
    const struct tinymlaas_port *port;
    uint8_t state;               /* Update State of object 9 */
    uint8_t result;              /* its Update Result */
    uint8_t receiving;           /* the slot that a package goes to */
    uint8_t source;              /* how it comes */
    uint8_t active;              /* a slot, or none */
    uint8_t trial;               /* the self-test of the receiving slot is due */
    uint8_t tries;               /* one more than the suspicious resets in that test */
    uint8_t flags;               /* see slots_types.h */
    uint8_t fault;               /* an enum tinymlaas_fault, about `fault_version` */
    volatile uint8_t verdict;    /* of the self-test */
    volatile uint8_t decision;   /* on the trial, by the firmware or the server */
#ifdef TINYMLAAS_WEIGHTS_ONLY
    volatile uint8_t holders[3]; /* threads within each slot's module; the last: within the linked weights */
#else
    volatile uint8_t holders[2]; /* threads within each slot's module */
#endif
    bool comparing;              /* inferences may run the former module too */
    bool changed;                /* there is news for the server */
    bool has_run;                /* tinymlaas_run has been called since the start */
    bool has_succeeded;          /* the active module has given a good inference since the start */
    uint8_t suspension;          /* 0, or the fault for which the active module does not run for now */
    bool is_untested;            /* nothing shows that the module on trial has passed its self-test */
    bool is_found;               /* that module was found without a journal */
    bool is_former_found;        /* so was the one to return to */
    bool knows_crashes;          /* the port has `crashed` */
    bool registered;             /* with the LwM2M server */
    uint8_t firmware_state;      /* State of object 5 */
    uint8_t firmware_result;     /* its Update Result */
    uint8_t uri_bytes;           /* that `uri` holds */

    struct tinymlaas_exchange exchange;

    uint16_t successes;          /* on trial */
    uint16_t reply_bytes;        /* that `reply` holds */
    uint16_t id;                 /* of the message that was sent last */
    uint16_t block_bytes;        /* of a package that is fetched */

    uint32_t received;           /* bytes of the image that is on its way */
    uint32_t floor;              /* the newest version that was ever active */
    uint32_t former;             /* the one version that it may return to, or 0 */
    uint32_t wanted;             /* the version that should be running; it differs after damage */
    uint32_t fault_version;      /* of the module that has failed, or else of the one on its way */
    uint32_t sequence;           /* of the journal's latest record, or 0 */
    uint32_t now;                /* seconds, at the last tick */
    uint32_t rests_until;        /* when the next comparison is due */
    const uint8_t *latest_record; /* in the journal */
    const struct tinymlaas_key_list *key_list; /* in force, or none */
    uint32_t lifetime;           /* of the registration, in seconds */
    uint32_t registered_at;      /* when it was last renewed, or last failed */
    uint32_t recent_calls;       /* of tinymlaas_begin; see slots_selftest.h */
    uint32_t checked_at;         /* when the active module was last verified */
    uint32_t suspended_at;       /* when `suspension` began */
    uint32_t scaled;             /* the tensors that the firmware converts: see scales.h */
    struct tinymlaas_counters counters;
    uint32_t timed;              /* inferences in the next two sums */
    uint32_t timed_microseconds; /* spent in the active module */
    uint32_t comparing_microseconds; /* spent on the comparison */
    uint32_t pause;              /* seconds until a failed registration is tried again */
    uint32_t told_lifetime;      /* the lifetime that the server knows */
    uint32_t notified;           /* the sequence number of the last notification */
    struct tinymlaas_transfer package; /* a delta has fewer bytes than `received` */
    struct tinymlaas_transfer firmware;
    uint32_t fetched;            /* bytes of what a URI names */
    uint32_t last_request;       /* a digest of id and token: what comes again is answered alike */
    uint32_t last_response;      /* likewise */
    bool rebooting;              /* at the next tick */
    uint8_t location_bytes;      /* that `location` holds */
    uint8_t firmware_source;     /* how the firmware comes */
    bool firmware_touched;       /* since the start; until then the firmware says how its last update went */
    bool is_writing;             /* flash may differ from what this state says; see slots_sleep.h */
    bool has_written_slot;       /* since the last start */
    bool is_read_only;           /* see TINYMLAAS_OVERLAP */
    bool has_tombstone[2];       /* see slots_recovery.h */
    union {
        uint64_t aligned;
        uint8_t bytes[TINYMLAAS_WRITE_BYTES];
        struct tinymlaas_image header;
        struct tinymlaas_key_list key_list;
    } unwritten; /* the end of what was received */
    struct tinymlaas_comparison comparison;
    uint32_t compared_input;     /* a digest of the last */
    uint32_t compared_outputs;   /* likewise */
    struct tinymlaas_retained_reports reports; /* if the port retains none */
    uint8_t attempts;            /* images that updater.c has begun, modulo 256 */
    uint8_t idle_calls;          /* pairs of begin and end without a run, since the last self-test */
    struct tinymlaas_spread_test test;

#if !defined(TINYMLAAS_WITHOUT_LWM2M) || defined(TINYMLAAS_WITH_DELTAS) /* the Zephyr module has delta.c too */
    struct tinymlaas_delta delta;
#endif
#ifndef TINYMLAAS_WITHOUT_LWM2M
    struct tinymlaas_observation observed[TINYMLAAS_OBSERVATIONS];
    uint32_t done[8];     /* digests of earlier requests that changed something */
    uint8_t location[48]; /* where the server has registered us: length and text of each segment */
    uint8_t uri[96];      /* of a package that is fetched, likewise */
    uint8_t request[TINYMLAAS_DATAGRAM_BYTES], reply[TINYMLAAS_DATAGRAM_BYTES];
#endif
};

/* A copy of the agent, for wakes. Its fields are the agent's own, and it needs no initial value. */
struct tinymlaas_retained_state {
    uint32_t check;
    uint8_t outputs[TINYMLAAS_RETAINED_OUTPUT_BYTES]; /* see slots_comparison.h */
    struct tinymlaas_agent agent;
};

#ifdef __cplusplus
}
#endif

#endif
