/* A LwM2M 1.1 client that keeps one inference module up to date, in two slots of flash.
 *
 * It knows no operating system, no heap and no driver: what it needs are the functions of a port. One thread,
 * the agent's, hands it every datagram of the server (tinymlaas_agent_receive) and calls tinymlaas_agent_tick
 * a few times a second. Any other thread may infer; see below. docs/agent.md says how to begin. */
#ifndef TINYMLAAS_AGENT_H
#define TINYMLAAS_AGENT_H

#include "module.h"

#ifdef __cplusplus
extern "C" {
#endif

#ifndef TINYMLAAS_DATAGRAM_BYTES
#define TINYMLAAS_DATAGRAM_BYTES 320 /* of the longest that the agent sends */
#endif

#ifndef TINYMLAAS_OBSERVATIONS
#define TINYMLAAS_OBSERVATIONS 3
#endif

/* What the agent needs of its firmware. `context` is handed to all functions.
 *
 * Slots and journal are flash that can be read at its address. A slot holds an image; the journal is two pages,
 * one after the other, that can be erased one at a time. Writes come in multiples of `write_bytes`, at multiples
 * of that (a power of two up to 32), on bytes that were erased to 0xff. Where code is cached, `write` and `erase`
 * end with the cache in order. */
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
    /* Whether a key that the device trusts has signed what has this digest; see tinymlaas_p256_verify. */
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
};

/* How an exchange with the server stands that the agent has begun. */
struct tinymlaas_exchange {
    uint8_t kind, tries;
    uint16_t id;
    uint8_t token[4];
    uint32_t since;
    uint16_t bytes;
    uint8_t datagram[TINYMLAAS_DATAGRAM_BYTES];
};

/* How far the reading of a delta has come; see delta.c. */
struct tinymlaas_delta {
    uint32_t base, total, range, code;
    uint16_t chances[10];
    uint8_t history, made, kept;
    uint8_t rest[16], output[32];
};

/* A path whose changes the server wants to hear of; `content` is a digest of what it knows. */
struct tinymlaas_observation {
    uint8_t token[8], token_bytes, segments;
    uint16_t accept, path[4];
    uint32_t content;
};

/* The agent's state; its fields are its own. The small ones come first, where short instructions reach them. */
struct tinymlaas_agent {
    const struct tinymlaas_port *port;
    uint8_t state, result;     /* as object 9 says */
    uint8_t receiving, source; /* the slot that a package goes to, and how it comes */
    uint8_t active;            /* a slot, or none */
    uint8_t trial, tries;
    volatile uint8_t verdict;
    volatile uint8_t holders[2];
    bool registered, changed, rebooting;
    uint8_t location_bytes, uri_bytes;

    uint16_t last_id, reply_bytes; /* a request that comes again is answered alike */
    uint16_t id;                   /* of the message that was sent last */
    uint16_t notified;
    uint16_t block_bytes; /* of a package that is fetched */

    uint32_t registered_at, pause, lifetime;
    uint32_t received;
    uint32_t sent;   /* bytes of the package by which that came: fewer than `received` if it is a delta */
    uint32_t floor;  /* the newest version that was ever active */
    uint32_t former; /* the one version that it may return to, or 0 */
    uint32_t sequence;
    const uint8_t *latest_record;

    struct tinymlaas_exchange exchange;
    struct tinymlaas_delta delta;
    struct tinymlaas_observation observed[TINYMLAAS_OBSERVATIONS];
    uint8_t location[48]; /* where the server has registered us: length and text of each segment */
    uint8_t uri[96];      /* of a package that is fetched, likewise */
    uint8_t reply[TINYMLAAS_DATAGRAM_BYTES];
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
 *         memcpy(tinymlaas_input(&inference, 0), samples, sizeof samples);
 *         if (tinymlaas_run(&inference) == 0) { use(tinymlaas_output(&inference, 0)); }
 *         tinymlaas_end(&inference);
 *     }
 *
 * Between begin and end the module stays what and where it is. A new one is tested in `begin`. */
struct tinymlaas_inference {
    struct tinymlaas_agent *agent;
    uint8_t *arena;
    uint32_t arena_bytes;
    const struct tinymlaas_image *image; /* between begin and end */
    uint32_t version;                    /* of the module that the arena was set up for */
    uint8_t slot;
};

bool tinymlaas_begin(struct tinymlaas_inference *inference);
void tinymlaas_end(struct tinymlaas_inference *inference);

static inline void *tinymlaas_input(struct tinymlaas_inference *inference, uint32_t index)
{
    return inference->arena + tinymlaas_tensors(inference->image)[index].offset;
}

static inline int32_t tinymlaas_run(struct tinymlaas_inference *inference)
{
    return tinymlaas_module_run(inference->image, inference->arena);
}

static inline const void *tinymlaas_output(struct tinymlaas_inference *inference, uint32_t index)
{
    return tinymlaas_input(inference, inference->image->inputs + index);
}

#ifdef __cplusplus
}
#endif

#endif
