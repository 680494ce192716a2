/* The port of the agent to this firmware: fill in what is marked, then call firmware_agent_step in a loop, or in a
 * task of its own. Everything else of the agent stays as it is. */
#include "agent.h"
#include "keys.h"
#include "p256.h"
#include "sha256.h"

/* Two slots and a journal of two pages, in flash that code can run from and that nothing else uses. Keep them out of
 * the linker script's regions. */
#define SLOT_BYTES 0x20000u
#define PAGE_BYTES 0x1000u
#define SLOT_0 ((const uint8_t *)0x08080000u) /* your addresses */
#define SLOT_1 (SLOT_0 + SLOT_BYTES)
#define JOURNAL (SLOT_1 + SLOT_BYTES)

/* Erases whole pages from `at` on. Clean the instruction cache afterwards, where there is one. */
static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    (void)context, (void)at, (void)bytes;
    return false; /* your flash driver */
}

/* Writes multiples of port.write_bytes on what is erased. */
static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    (void)context, (void)at, (void)data, (void)bytes;
    return false; /* your flash driver */
}

/* Sends one datagram to the device server, by UDP or DTLS; it may be lost. */
static void send_datagram(void *context, const uint8_t *datagram, uint32_t bytes)
{
    (void)context, (void)datagram, (void)bytes;
    /* your network */
}

/* The server does not answer. It may have restarted: over DTLS, make a new session. */
static void reconnect(void *context)
{
    (void)context;
}

/* Keep other tasks out, if inferences run in another task than the agent. */
static void lock(void *context)
{
    (void)context; /* as by taskENTER_CRITICAL() */
}

static void unlock(void *context)
{
    (void)context;
}

static uint32_t seconds(void *context)
{
    (void)context;
    return 0; /* your clock */
}

static uint32_t random_number(void *context)
{
    (void)context;
    return 4; /* your source of chance, or a counter of resets, mixed */
}

static void hash(void *context, const void *first, uint32_t first_bytes, const void *second, uint32_t second_bytes,
                 uint8_t digest[32])
{
    struct tinymlaas_sha256 state;

    (void)context;
    tinymlaas_sha256_begin(&state);
    tinymlaas_sha256_add(&state, first, first_bytes);
    tinymlaas_sha256_add(&state, second, second_bytes);
    tinymlaas_sha256_end(&state, digest);
}

static bool verify(void *context, const uint8_t digest[32], const uint8_t signature[64])
{
    (void)context;
    for (uint32_t i = 0; i < sizeof tinymlaas_trusted / sizeof *tinymlaas_trusted; i++) {
        if (tinymlaas_p256_verify(tinymlaas_trusted[i], digest, signature)) {
            return true;
        }
    }
    return false;
}

static const struct tinymlaas_port port = {
    .slots = {SLOT_0, SLOT_1},
    .slot_bytes = SLOT_BYTES,
    .journal = JOURNAL,
    .page_bytes = PAGE_BYTES,
    .write_bytes = 8, /* what your flash writes at once */
    .erase = erase,
    .write = write_flash,
    .send = send_datagram,
    .reconnect = reconnect,
    .lock = lock,
    .unlock = unlock,
    .seconds = seconds,
    .random = random_number,
    .hash = hash,
    .verify = verify,
    .endpoint = "device-1", /* another for each device */
    .lifetime = 300,
    .maker = "you",
    .model = "your product",
    .serial = "1",
    .firmware = "1.0",
    .board = "", /* these six as 'tinymlaas agent --board NAME' writes them */
    .core = "cortex-m4",
    .fpu = 0,
    .mve = 0,
    .dsp = 0,
    .float_abi = 0,
    .arena_bytes = 0x4000,
};

struct tinymlaas_agent firmware_agent;

void firmware_agent_start(void)
{
    tinymlaas_agent_start(&firmware_agent, &port);
}

/* Call it with each datagram that comes, and without one (0, 0) at least once a second. */
void firmware_agent_step(const uint8_t *datagram, uint32_t bytes)
{
    if (bytes > 0) {
        tinymlaas_agent_receive(&firmware_agent, datagram, bytes);
    }
    (void)tinymlaas_agent_tick(&firmware_agent);
}
