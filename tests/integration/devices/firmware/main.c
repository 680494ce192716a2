/* A firmware with the agent, for Arm's MPS2 board AN386: datagrams in SLIP frames (RFC 1055) over UART 0, the
 * module's version after each right inference as a byte over UART 1, and 0 at each start. What it has as flash keeps
 * its content over a reset. */
#include <string.h>

#include "agent.h"
#include "p256.h"
#include "sha256.h"
#include "system.h"

enum { DATA, STATE, CONTROL, INTERRUPTS, DIVIDER, SEND_FULL = 1, RECEIVED = 2, BOTH_ON = 3, RECEIVE_INTERRUPT = 8 };
enum { END = 0xc0, ESCAPE = 0xdb, ESCAPED_END = 0xdc, ESCAPED_ESCAPE = 0xdd };
enum { SLOT_BYTES = 0x80000, PAGE_BYTES = 4096 };

static volatile uint32_t *const uarts[] = {(volatile uint32_t *)0x40004000u, (volatile uint32_t *)0x40005000u};
static volatile uint32_t *const timer = (volatile uint32_t *)0x40000000u; /* control, value (down), reload */
static const uint8_t key[64] = {TRUSTED_KEY};

static void put(int uart, uint8_t byte)
{
    while ((uarts[uart][STATE] & SEND_FULL) != 0) {
    }
    uarts[uart][DATA] = byte;
}

static void send_datagram(void *context, const uint8_t *datagram, uint32_t bytes)
{
    (void)context;
    for (; bytes > 0; bytes--, datagram++) {
        if (*datagram == END || *datagram == ESCAPE) {
            put(0, ESCAPE);
            put(0, *datagram == END ? ESCAPED_END : ESCAPED_ESCAPE);
        } else {
            put(0, *datagram);
        }
    }
    put(0, END);
}

/* Sleeps until UART 0 has a byte, or until the next tick. Polling would starve the thread of QEMU that delivers it.
 * Interrupt 0 only wakes the core, and is never taken. */
static void await_byte(void)
{
    enum { ENABLE = 0, DISABLE = 32, CLEAR_PENDING = 96 };
    volatile uint32_t *const nvic = (volatile uint32_t *)0xe000e100u;

    __asm volatile("cpsid i" ::: "memory");
    uarts[0][INTERRUPTS] = RECEIVED;
    nvic[CLEAR_PENDING] = 1;
    nvic[ENABLE] = 1;
    if ((uarts[0][STATE] & RECEIVED) == 0) {
        __asm volatile("wfi");
    }
    nvic[DISABLE] = 1;
    __asm volatile("dsb\n isb\n cpsie i" ::: "memory");
}

/* Reads what has come; returns the length of a whole datagram, or 0. */
static uint32_t received(uint8_t *datagram, uint32_t most)
{
    static uint32_t used;
    static bool escaped;

    while (used > 0 || (uarts[0][STATE] & RECEIVED) != 0) {
        if ((uarts[0][STATE] & RECEIVED) == 0) {
            await_byte(); /* the rest of the frame follows at once */
            continue;
        }
        uint8_t byte = (uint8_t)uarts[0][DATA];
        if (byte == END) {
            uint32_t bytes = used;
            used = 0;
            if (bytes > 0) {
                return bytes;
            }
        } else if (byte == ESCAPE) {
            escaped = true;
        } else if (used < most) {
            datagram[used++] = !escaped ? byte : byte == ESCAPED_END ? END : ESCAPE;
            escaped = false;
        }
    }
    return 0;
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    (void)context;
    memset((void *)(uintptr_t)at, 0xff, bytes);
    return true;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    (void)context;
    memcpy((void *)(uintptr_t)at, data, bytes);
    return true;
}

static uint32_t seconds(void *context)
{
    static uint32_t last = 0xffffffffu, ticks, passed;
    uint32_t now = timer[1];

    (void)context;
    ticks += last - now;
    last = now;
    passed += ticks / HERTZ;
    ticks %= HERTZ;
    return passed;
}

static uint32_t number(void *context)
{
    static uint32_t state;

    (void)context;
    if (state == 0) { /* this board has no source of chance, but it can count its resets */
        state = ++*(volatile uint32_t *)0x310000;
    }
    state = state * 1664525u + 1013904223u + timer[1];
    return state >> 8;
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
    return tinymlaas_p256_verify(key, digest, signature);
}

static void lock(void *context)
{
    (void)context;
    __asm volatile("cpsid i" ::: "memory");
}

static void unlock(void *context)
{
    (void)context;
    __asm volatile("cpsie i" ::: "memory");
}

_Alignas(256) function *handlers[16];
static _Alignas(16) uint8_t arena[16384];
static struct tinymlaas_agent agent;

static void agent_task(void)
{
    static uint8_t datagram[1400];

    for (;;) {
        uint32_t bytes = received(datagram, sizeof datagram);
        if (bytes > 0) {
            tinymlaas_agent_receive(&agent, datagram, bytes);
        }
        (void)tinymlaas_agent_tick(&agent);
        system_sleep();
    }
}

static void inference_task(void)
{
    struct tinymlaas_inference inference = {.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};

    for (;; system_sleep()) {
        if (tinymlaas_begin(&inference)) {
            system_sleep(); /* so that the agent works while the module is held */
            put(1, tinymlaas_module_selftest(inference.image, arena) ? (uint8_t)inference.image->version : 0xff);
            tinymlaas_end(&inference);
        }
    }
}

int main(void)
{
    static function *tasks[2] = {agent_task, inference_task};
    function **volatile *table = (function **volatile *)0xe000ed08u; /* VTOR */
    static const struct tinymlaas_port port = {
        .slots = {(const uint8_t *)0x200000, (const uint8_t *)0x280000},
        .slot_bytes = SLOT_BYTES,
        .journal = (const uint8_t *)0x300000,
        .page_bytes = PAGE_BYTES,
        .write_bytes = 8,
        .erase = erase,
        .write = write_flash,
        .send = send_datagram,
        .seconds = seconds,
        .random = number,
        .hash = hash,
        .verify = verify,
        .lock = lock,
        .unlock = unlock,
        .system = system_name,
        .float_abi = 2,
        .endpoint = "an386",
        .lifetime = 60,
        .maker = "Arm",
        .model = "MPS2 AN386",
        .serial = "1",
        .firmware = "1.0",
        .board = "nucleo-l4r5zi",
        .core = "cortex-m4",
        .fpu = 1,
        .dsp = 1,
        .arena_bytes = sizeof arena,
    };

    for (int i = 0; i < 2; i++) {
        uarts[i][DIVIDER] = 16;
        uarts[i][CONTROL] = BOTH_ON | RECEIVE_INTERRUPT;
        (void)uarts[i][DATA];
    }
    timer[2] = timer[1] = 0xffffffffu;
    timer[0] = 1;
    memcpy(handlers, *table, sizeof handlers);
    *table = handlers;
    put(1, 0);
    tinymlaas_agent_start(&agent, &port);
    system_start(tasks);
}

void on_fault(const uint32_t *frame);
void on_fault(const uint32_t *frame)
{
    (void)frame;
    put(1, 0xfe);
    for (;;) {
    }
}
