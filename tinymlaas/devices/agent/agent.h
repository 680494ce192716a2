/* A LwM2M 1.1 client that keeps one inference module up to date, in two slots of flash.
 *
 * It knows no operating system, no heap and no driver: what it needs are the functions of a port. One thread,
 * the agent's, hands it every datagram of the server (tinymlaas_agent_receive) and calls tinymlaas_agent_tick
 * a few times a second. Any other thread may infer; see below. docs/device-agent.md says how to begin.
 * Firmware with a transport of its own uses updater.h in the place of the tinymlaas_agent_* functions. */
#ifndef TINYMLAAS_AGENT_H
#define TINYMLAAS_AGENT_H

#include "module.h"
#include "module_weights.h"

#ifdef __cplusplus
extern "C" {
#endif

#ifndef TINYMLAAS_DATAGRAM_BYTES
#define TINYMLAAS_DATAGRAM_BYTES 320 /* of the longest that the agent sends */
#endif

#ifndef TINYMLAAS_OBSERVATIONS
#define TINYMLAAS_OBSERVATIONS 3
#endif

#ifndef TINYMLAAS_WRITE_BYTES
#define TINYMLAAS_WRITE_BYTES 512 /* written at once: a power of two, at least 256 and port.write_bytes */
#endif

#if defined(TINYMLAAS_WEIGHTS_ONLY) && TINYMLAAS_WRITE_BYTES < 512
#error "TINYMLAAS_WEIGHTS_ONLY needs TINYMLAAS_WRITE_BYTES of at least 512: the code id is checked before any write"
#endif

#ifndef TINYMLAAS_RETAINED_OUTPUT_BYTES
#define TINYMLAAS_RETAINED_OUTPUT_BYTES 256 /* twice the outputs of a module whose state the firmware feeds back */
#endif

#define TINYMLAAS_UNTIL_CONFIRMED 0xffff /* as port.trial_inferences: only tinymlaas_confirm ends a trial */
#define TINYMLAAS_NO_COMPARISON 0xffff  /* as port.compared_inferences: the former module never runs */

/* Why the last module was refused or given up. object.xml has the same numbers. */
enum tinymlaas_fault {
    TINYMLAAS_NO_FAULT,
    TINYMLAAS_FAILED_SELFTEST,
    TINYMLAAS_CRASHED,  /* three times on trial, after the firmware had called it */
    TINYMLAAS_ERRORS,   /* three inferences on trial returned one */
    TINYMLAAS_REJECTED, /* by tinymlaas_reject */
    TINYMLAAS_OTHER_INTERFACE,
    TINYMLAAS_TOO_MUCH_STACK,
    TINYMLAAS_FLASH_ERROR,
    TINYMLAAS_DAMAGED, /* its slot no longer holds what was signed */
    TINYMLAAS_RESETS,  /* two on trial between a request and its answer, and no port.crashed to ask */
    TINYMLAAS_REVOKED, /* a key list has revoked the key that signed it */
    TINYMLAAS_OTHER_CODE, /* it is not weights for the port's `code` */
    TINYMLAAS_SUPERSEDED, /* a later firmware has the same code, and other linked weights */
    TINYMLAAS_OVERLAP     /* firmware or foreign data lies in the agent's flash, so it writes none */
};

/* A sensor as an IPSO object: 3303 is a thermometer, 3313 an accelerometer. */
struct tinymlaas_sensor {
    uint16_t object;
    const char *units; /* as SenML writes them: "Cel", "m/s2" */
    /* Returns the value in thousandths of the unit. `axis` is 0, or 0 to 2 for objects 3313, 3314 and 3334. */
    int32_t (*read)(void *context, uint32_t axis);
};

/* The keys that a firmware is built with, x and y of each; keys.h has them as TINYMLAAS_KEYS. */
struct tinymlaas_keys {
    const uint8_t (*keys)[64]; /* sign images */
    const uint8_t *root;       /* signs key lists; none: only a new firmware changes the keys */
    uint32_t count;
    uint32_t version; /* only key lists with a higher one are taken */
};

#define TINYMLAAS_KEY_LIST_BYTES 512
#define TINYMLAAS_KEY_REPORT_BYTES 76

/* A key list (docs/device-image-format.md). The second member of each union replaces the first when the list is stored. */
struct tinymlaas_key_list {
    union {
        uint8_t signatures[2][64]; /* by the root in force, and by `root` */
        uint8_t slot_keys[2][64];  /* the key that has signed each slot's image, or zeros */
    };
    uint32_t version, count;
    union {
        uint32_t newest; /* the highest version of any module that the owner has signed */
        uint32_t anchor; /* a digest of the firmware's root */
    };
    uint8_t root[64], keys[4][64];
    uint32_t revoked[12]; /* the first four bytes of fingerprints */
    uint32_t check;
};

/* A copy of the counters. Its fields are the agent's own, and it needs no initial value. */
struct tinymlaas_retained {
    struct tinymlaas_counters counters;
    uint32_t timed, timed_microseconds, check;
};

/* The same for the comparison with the former module. */
struct tinymlaas_retained_comparison {
    struct tinymlaas_comparison comparison;
    uint32_t version, check;
};

/* The same for the number of reports that updater.c has written. */
struct tinymlaas_retained_reports {
    uint32_t count, check;
};

/* What the agent needs of its firmware. `context` is handed to all functions.
 *
 * Slots and journal are flash that can be read at its address. A slot holds an image; the journal is two pages,
 * one after the other, that can be erased one at a time. Writes come in multiples of `write_bytes`, at multiples
 * of that (a power of two up to TINYMLAAS_WRITE_BYTES), from RAM at a multiple of 8, on bytes that were erased.
 * Where code is cached, `write` and `erase` end with the cache in order. */
struct tinymlaas_port {
    void *context;
    const uint8_t *slots[2];
    uint32_t slot_bytes;
    const uint8_t *journal;
    uint32_t page_bytes;
    uint32_t write_bytes;
    bool (*erase)(void *context, const uint8_t *at, uint32_t bytes);
    bool (*write)(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes);

    void (*send)(void *context, const uint8_t *datagram, uint32_t bytes);
    uint32_t (*seconds)(void *context); /* since any point of time; may wrap */
    uint32_t (*random)(void *context); /* never the same sequence after a reset: it numbers messages */

    /* SHA-256 of two pieces, one after the other; sha256.h does it in software. */
    void (*hash)(void *context, const void *first, uint32_t first_bytes, const void *second,
                 uint32_t second_bytes, uint8_t digest[32]);
    /* Whether a key that the device trusts has signed what has this digest; see tinymlaas_p256_verify. It is not
     * used if the port has `verify_with`. */
    bool (*verify)(void *context, const uint8_t digest[32], const uint8_t signature[64]);

    /* Keep other threads out for a few instructions; none where there are none. */
    void (*lock)(void *context);
    void (*unlock)(void *context);

    const char *endpoint;    /* the name that the server knows the device by */
    uint32_t lifetime;       /* seconds after which a silent device counts as away */
    bool sleeps;             /* the server may send only after it has heard of the device */
    const char *maker, *model, *serial, *firmware;
    const char *board;       /* a name from `tinymlaas boards`, or empty */
    const char *core;        /* as gcc names it: "cortex-m4" */
    const char *system;      /* the operating system and its version, or empty */
    const char *peripherals; /* separated by commas, or empty */
    uint8_t fpu, mve, dsp;   /* as in struct tinymlaas_image */
    uint8_t float_abi;       /* of the firmware: 0 soft, 1 softfp, 2 hard */
    uint32_t arena_bytes;    /* RAM for the arena of a module */
    void (*reboot)(void *context); /* or none */
    /* Called when the server has not answered for a minute: make a new DTLS session. Or none. */
    void (*reconnect)(void *context);
    /* State and result of a firmware update (object 5), where the firmware has an updater; or none. */
    void (*firmware_update)(void *context, uint8_t *state, uint8_t *result);

    /* All that follows may be left out. */

    uint32_t erase_bytes; /* of a page of the slots, erased when it is reached; 0: the whole slot at once */
    /* For flash with ECC: whether these bytes can be read without a fault. */
    bool (*readable)(void *context, const uint8_t *at, uint32_t bytes);
    uint32_t check_seconds; /* how often the running module is verified again; 0: only at the start */

    /* The inputs and outputs that the firmware is written for, as "int8[490]->int8[12]"; "*" for any. Without it a
     * new module must have those of the running one, unless the server asks for a change. */
    const char *interface;
    uint32_t stack_bytes;      /* what the inferring thread has left for a module */
    uint16_t trial_inferences; /* good ones that confirm a new module; 0: ten */
    /* Whether a fault or the watchdog caused this start. With it, other resets are not held against a module. */
    bool (*crashed)(void *context);
    uint32_t (*microseconds)(void *context); /* times inferences; may wrap */

    const struct tinymlaas_sensor *sensors;
    uint8_t sensor_count;

    /* The firmware's updater, for object 5. Both return 0, or an Update Result: 2 no room, 5 integrity, 6 wrong
     * type, 8 failed. Bytes come in order, and offset 0 begins a new image; the updater checks its signature.
     * `firmware_apply` asks the boot loader to take the image; the agent then calls `reboot`. */
    uint8_t (*firmware_write)(void *context, uint32_t offset, const uint8_t *data, uint32_t bytes, bool last);
    uint8_t (*firmware_apply)(void *context);

    /* With these two the agent chooses the keys itself, reports them, and takes key lists. A list needs journal pages
     * of at least 1,024 bytes. `verify_with` is tinymlaas_verify of firmware_crypto.h, or its like. */
    struct tinymlaas_keys keys;
    bool (*verify_with)(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64]);

    /* Asked at the start, by an updater that can go on after a reset: how many bytes of an unfinished image it has
     * kept, and their CRC-32 (as zlib's). `firmware_write` may then be called first with that offset. */
    void (*firmware_kept)(void *context, uint32_t *bytes, uint32_t *crc);

    /* The firmware reads each tensor's scale and zero point from the running module by itself, so they may change in
     * an update. Firmware that uses tinymlaas_quantise and tinymlaas_dequantise need not say so. */
    bool reads_scales;

    /* RAM that start-up code leaves alone and that stays powered in sleep: a .noinit section, or RTC or backup RAM.
     * Without it a reset loses what was counted since the server last read the counters. */
    struct tinymlaas_retained *retained;

    /* If the slots were larger in an earlier firmware, at the same addresses: their size then. An image that is
     * already stored may be this large, and new ones no larger than `slot_bytes`. */
    uint32_t former_slot_bytes;

    /* After an update, tinymlaas_run also runs the former module on so many inputs; 0: 1,024. */
    uint16_t compared_inferences;
    /* The outputs are the former module's until the new one has passed its trial and has been compared. */
    bool answers_with_former;
    struct tinymlaas_retained_comparison *retained_comparison; /* RAM like that of `retained` */
    struct tinymlaas_retained_reports *retained_reports;       /* likewise; see tinymlaas_updater_report */

    /* For a device that sleeps by a reset. With both, a wake goes on where the device fell asleep: it counts as no
     * reset, reads and writes no journal, and verifies no signature unless a slot was written. `woke` says whether
     * this start is the end of such a sleep, and must be false after power-on. `seconds` must count the sleep too. */
    bool (*woke)(void *context);
    struct tinymlaas_retained_state *retained_state; /* RAM like that of `retained` */

#ifdef TINYMLAAS_ENCRYPTED_FLASH
    /* Whether these bytes of the journal are erased, for flash that then does not read as 0xff. */
    bool (*erased)(void *context, const uint8_t *at, uint32_t bytes);
#endif
#ifdef TINYMLAAS_WEIGHTS_ONLY
    /* The firmware's updatable module. With it the device takes only weights for this code, and executes nothing in
     * its slots. The linked weights run whenever no slot holds good ones. */
    const struct tinymlaas_code *code;
#endif
#ifdef TINYMLAAS_ALLOCATED_ARENA
    /* Gives an inference that has no arena one, at its first tinymlaas_begin; or returns null. It is never freed. */
    uint8_t *(*allocate)(void *context, uint32_t bytes);
#endif
};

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
    uint8_t state, result;     /* as object 9 says */
    uint8_t receiving, source; /* the slot that a package goes to, and how it comes */
    uint8_t active;            /* a slot, or none */
    uint8_t trial, tries;      /* the self-test of the receiving slot is due */
    uint8_t flags, fault;      /* see slots_types.h */
    volatile uint8_t verdict, decision;
#ifdef TINYMLAAS_WEIGHTS_ONLY
    volatile uint8_t holders[3]; /* the last: of the linked weights */
#else
    volatile uint8_t holders[2];
#endif
    bool comparing; /* inferences may run the former module too */
    bool changed, has_run, has_succeeded;
    uint8_t suspicion;  /* of the module that is tested or on trial; see slots_trial.h */
    uint8_t suspension; /* 0, or the fault for which the active module does not run for now */
    bool is_held_back;  /* no module runs until the firmware's request is recorded; see slots_trial.h */
    bool is_untested;   /* nothing shows that the module on trial has passed its self-test */
    bool is_found;      /* that module was found without a journal, and the port has no `crashed` */
    bool knows_crashes; /* the port has `crashed` */
    bool registered;
    uint8_t firmware_state, firmware_result;
    uint8_t uri_bytes;

    struct tinymlaas_exchange exchange;

    uint16_t successes; /* of the module on trial; while it is suspended, the starts and hours that it has waited */
    uint16_t reply_bytes;
    uint16_t id;          /* of the message that was sent last */
    uint16_t block_bytes; /* of a package that is fetched */

    uint32_t received;
    uint32_t floor;  /* the newest version that was ever active */
    uint32_t former; /* the one version that it may return to, or 0 */
    uint32_t wanted; /* the version that should be running; it differs after damage */
    uint32_t fault_version, sequence;
    uint32_t now, rests_until; /* seconds: at the last tick, and when the next comparison is due */
    const uint8_t *latest_record;
    const struct tinymlaas_key_list *key_list; /* in force, or none */
    uint32_t lifetime, registered_at, recent_calls, checked_at;
    uint32_t scaled; /* the tensors that the firmware converts: see scales.h */
    struct tinymlaas_counters counters;
    uint32_t timed, timed_microseconds, comparing_microseconds;
    uint32_t pause, told_lifetime, notified;
    struct tinymlaas_transfer package, firmware; /* a delta has fewer bytes than `received` */
    uint32_t fetched;                            /* of what a URI names */
    uint32_t last_request, last_response;        /* digests of id and token: what comes again is answered alike */
    bool rebooting;
    uint8_t location_bytes, firmware_source;
    bool firmware_touched; /* since the start; until then the firmware says how its last update went */
    bool was_requested;    /* tinymlaas_begin has been called since the start */
    bool is_writing;       /* flash may differ from what this state says; see slots_sleep.h */
    bool has_written_slot; /* since the last start */
    bool is_read_only;     /* see TINYMLAAS_OVERLAP */
    bool has_tombstone[2]; /* see slots_recovery.h */
    union {
        uint64_t aligned;
        uint8_t bytes[TINYMLAAS_WRITE_BYTES];
        struct tinymlaas_image header;
        struct tinymlaas_key_list key_list;
    } unwritten; /* the end of what was received */
    struct tinymlaas_comparison comparison;
    uint32_t compared_input, compared_outputs; /* digests of the last */
    struct tinymlaas_retained_reports reports; /* if the port retains none */
    uint8_t attempts;        /* images that updater.c has begun, modulo 256 */
    uint8_t idle_calls;      /* pairs of begin and end without a run, since the last self-test */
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
    uint8_t outputs[TINYMLAAS_RETAINED_OUTPUT_BYTES]; /* see comparing.h */
    struct tinymlaas_agent agent;
};

/* Begins: finds the module that was active. */
void tinymlaas_agent_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port);

/* Takes a datagram from the server. */
void tinymlaas_agent_receive(struct tinymlaas_agent *agent, const uint8_t *datagram, uint32_t bytes);

/* Does what is due; returns after how many seconds to call again at the latest. */
uint32_t tinymlaas_agent_tick(struct tinymlaas_agent *agent);

/* For a thread that infers, with an arena of its own:
 *
 *     static _Alignas(16) uint8_t memory[ARENA_BYTES];
 *     struct tinymlaas_inference inference = {&agent, memory, sizeof memory};
 *
 *     if (tinymlaas_begin(&inference)) {
 *         if (tinymlaas_quantise(&inference, 0, 0, samples, SAMPLES) && tinymlaas_run(&inference) == 0 &&
 *             tinymlaas_dequantise(&inference, 0, 0, scores, CLASSES)) { use(scores); }
 *         tinymlaas_end(&inference);
 *     }
 *
 * Between begin and end the module stays what and where it is. A new one is tested in `begin`, if possible
 * by one inference in each call. */
struct tinymlaas_inference {
    struct tinymlaas_agent *agent;
    uint8_t *arena;
    uint32_t arena_bytes;
    const struct tinymlaas_image *image; /* between begin and end */
    uint32_t version;                    /* of the module that the arena was set up for */
    uint8_t slot;
    bool has_former; /* the former module is set up in the rest of the arena */
#ifdef TINYMLAAS_WEIGHTS_ONLY
    uint8_t former_slot; /* while it is compared */
#endif
    bool has_bad_reading; /* the module's state may hold one */
    bool needs_setup;     /* that reading has spoiled the state */
    bool is_idle;         /* tinymlaas_run has not been called since tinymlaas_begin */
    /* For the firmware: the module's state and a stream's window are empty, as after a start or an update.
     * tinymlaas_begin sets it, and the tinymlaas_end after the next run clears it. */
    bool state_was_reset;
#ifdef TINYMLAAS_CAMERA_FRAMES
    bool has_spoiled_frame; /* by a self-test */
    uint8_t *frame;         /* between tinymlaas_begin_frame and tinymlaas_end */
    uint32_t frame_bytes;
#endif
};

/* Changes when an update resets the state of any inference. A module's detector has no inference to ask, so it reads
 * this if its header is included after this one. */
extern volatile uint32_t tinymlaas_resets_by_updates;
#define TINYMLAAS_COUNTS_RESETS /* earlier agents do not */

bool tinymlaas_begin(struct tinymlaas_inference *inference);
void tinymlaas_end(struct tinymlaas_inference *inference);

#ifdef TINYMLAAS_CAMERA_FRAMES
/* Like tinymlaas_begin, but input 0 is a driver's `frame`, and the arena needs no room for it. The camera must not
 * write to the frame before tinymlaas_end. A self-test overwrites it: the result is then false, so take the next. */
bool tinymlaas_begin_frame(struct tinymlaas_inference *inference, void *frame, uint32_t frame_bytes);
#endif

static inline void *tinymlaas_input(struct tinymlaas_inference *inference, uint32_t index)
{
#ifdef TINYMLAAS_CAMERA_FRAMES
    if (index == 0 && inference->frame != 0) {
        return inference->frame;
    }
#endif
    return inference->arena + tinymlaas_tensors(inference->image)[index].offset;
}

#define TINYMLAAS_NOT_FINITE (-1000) /* from tinymlaas_run: NaN or infinity has left it without an answer */

/* Runs the module, and counts the inference. Returns 0 if all is well.
 * For a while after an update, it runs the former module too, in what is left of the arena. */
int32_t tinymlaas_run(struct tinymlaas_inference *inference);

/* End the trial of the module that `inference` used last, at the next tick: it stays, or the former one returns.
 * Neither does anything to a module that is not on trial. */
void tinymlaas_confirm(const struct tinymlaas_inference *inference);
void tinymlaas_reject(const struct tinymlaas_inference *inference);

static inline const void *tinymlaas_output(struct tinymlaas_inference *inference, uint32_t index)
{
    return tinymlaas_input(inference, inference->image->inputs + index);
}

#ifdef __cplusplus
}
#endif

#include "scales.h"

#endif
