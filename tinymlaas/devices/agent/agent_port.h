/* What a firmware gives the agent: its options, its keys and its port. Include agent.h for it. */
#ifndef TINYMLAAS_AGENT_PORT_H
#define TINYMLAAS_AGENT_PORT_H

#include "module.h"
#include "module_weights.h"

#ifdef __cplusplus
extern "C" {
#endif

struct tinymlaas_retained_state; /* see agent_state.h */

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
    TINYMLAAS_CRASHED,  /* three times on trial */
    TINYMLAAS_ERRORS,   /* three inferences on trial returned one */
    TINYMLAAS_REJECTED, /* by tinymlaas_reject */
    TINYMLAAS_OTHER_INTERFACE,
    TINYMLAAS_TOO_MUCH_STACK,
    TINYMLAAS_FLASH_ERROR,
    TINYMLAAS_DAMAGED, /* its slot no longer holds what was signed */
    TINYMLAAS_RESETS,  /* three on trial without a good inference, and no port.crashed to ask */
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

/* A key list (docs/reference/device-image-format.md). The second member of each union replaces the first when the list is stored. */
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

#ifdef __cplusplus
}
#endif

#endif
