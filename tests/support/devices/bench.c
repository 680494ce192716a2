/* An agent with simulated time and flash, driven by messages on stdin: a kind, a length, the content.
 *
 *     d  a datagram from the server             t  so many seconds pass, then a tick
 *     i  one inference, of zeros                c  power is cut within the flash operation after so many
 *     h  a long inference begins, or ends       I  one inference, of the bytes given
 *     w  the flash operation after so many fails, once     W  it is not done, and says that it is
 *     j  the journal is worn out, or not        k  the firmware confirms the module (1) or rejects it (0)
 *     O  one inference, after bytes were put at a place in the arena
 *     q  reals are quantised, from an element on   u  so many elements are dequantised, from one on
 *     e  the most bytes erased at once          x  the firmware's updater answers with this result
 *     z  it sleeps so many seconds, loses its RAM, and wakes
 *
 * Variables of the environment, BENCH_*, give the port its optional parts. With BENCH_ECC what is erased or half
 * written cannot be read, as on an LPC55; the sanitizer sees to that.
 *
 * What it sends comes on stdout as  s  with the datagram, and after each message  r  with a number. Flash is a
 * file, so that the next process finds it. */
#include <fcntl.h>
#include <sanitizer/asan_interface.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "agent.h"
#include "firmware_crypto.h"

enum { SLOT = 1 << 16, CUT = 42 };

#define FLASH (2 * SLOT + 2 * page)

static uint8_t *flash, key[64], root[64];
static uint32_t clock_seconds, chance = 1;
static uint32_t page, unit, worn, most_erased, firmware_result;
static uint8_t *written; /* with ECC: for each unit, whether it can be read */
static long operations = -1, failing = -1, lying = -1;
static struct tinymlaas_agent agent;
static struct tinymlaas_inference held;

static void say(char kind, const void *data, uint32_t bytes)
{
    putchar(kind);
    fwrite(&bytes, 4, 1, stdout);
    fwrite(data, 1, bytes, stdout);
}

static void fail(const char *why)
{
    fprintf(stderr, "%s\n", why);
    abort();
}

/* Returns how many bytes of an operation are done: half of them when power is cut. */
static uint32_t done_of(const uint8_t *at, uint32_t bytes)
{
    if (at < flash || bytes > FLASH || at > flash + FLASH - bytes) {
        fail("outside the flash");
    }
    long slot = (at - flash) / SLOT; /* 2: the journal */
    if (slot != (at + bytes - 1 - flash) / SLOT || slot == agent.active || (held.image != 0 && slot == held.slot)) {
        fail("outside the free slot");
    }
    return operations == 0 ? bytes / 2 : bytes;
}

static void end_operation(void)
{
    if (operations-- == 0) {
        fflush(stdout);
        _exit(CUT);
    }
}

static void mark(const uint8_t *at, uint32_t bytes, bool can_be_read)
{
    if (written != 0) {
        memset(written + (at - flash) / unit, can_be_read, bytes / unit);
        (can_be_read ? __asan_unpoison_memory_region : __asan_poison_memory_region)(at, bytes);
    }
}

static bool readable(void *context, const uint8_t *at, uint32_t bytes)
{
    (void)context;
    return __asan_region_is_poisoned((void *)at, bytes) == 0;
}

static bool fails(const uint8_t *at)
{
    return failing-- == 0 || (worn && at >= flash + 2 * SLOT);
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    (void)context;
    if (fails(at)) {
        return false;
    }
    if (at < flash + 2 * SLOT) {
        most_erased = bytes > most_erased ? bytes : most_erased;
    }
    mark(at, bytes, true);
    memset(flash + (at - flash), 0xff, done_of(at, bytes));
    mark(at, bytes, false);
    end_operation();
    return true;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    (void)context;
    if ((at - flash) % unit != 0 || bytes % unit != 0 || (uintptr_t)data % 8 != 0) {
        fail("an unaligned write");
    }
    if (fails(at)) {
        return false;
    }
    if (lying-- == 0) {
        return true;
    }
    mark(at, bytes, true);
    for (uint32_t i = 0, done = done_of(at, bytes); i < done; i++) {
        if (at[i] != 0xff) {
            fail("a write on what was not erased");
        }
        flash[at - flash + i] = data[i];
    }
    mark(at, bytes, operations != 0);
    end_operation();
    return true;
}

static void send_datagram(void *context, const uint8_t *datagram, uint32_t bytes)
{
    (void)context;
    say('s', datagram, bytes);
}

static uint32_t seconds(void *context)
{
    (void)context;
    return clock_seconds;
}

static uint32_t number(void *context)
{
    (void)context;
    chance = chance * 1664525u + 1013904223u;
    return chance >> 8;
}

static bool verify(void *context, const uint8_t digest[32], const uint8_t signature[64])
{
    (void)context;
    return tinymlaas_verify(key, digest, signature);
}

static uint32_t infer(struct tinymlaas_inference *inference, const uint8_t *input, uint32_t bytes)
{
    uint32_t version = 0;

    if (!tinymlaas_begin(inference)) {
        return 0;
    }
    memset(tinymlaas_input(inference, 0), 0, tinymlaas_tensors(inference->image)->bytes);
    memcpy(tinymlaas_input(inference, 0), input, bytes);
    if (tinymlaas_run(inference) == 0) {
        version = inference->image->version;
    }
    tinymlaas_end(inference);
    return version;
}

static uint32_t setting(const char *name, uint32_t otherwise)
{
    return getenv(name) != 0 ? (uint32_t)atol(getenv(name)) : otherwise;
}

static bool crashed(void *context)
{
    (void)context;
    return setting("BENCH_CRASHED", 0);
}

static bool woke(void *context)
{
    (void)context;
    return true; /* after a start of the process too, when the retained state is zeros */
}

static uint32_t microseconds(void *context)
{
    static uint32_t now = 0xffffff00u, readings;

    (void)context;
    return now += 50 * ++readings; /* inferences take 100, 200, 300 ... */
}

static int32_t sense(void *context, uint32_t axis)
{
    (void)context;
    return -12045 + 12050 * (int32_t)axis;
}

static uint8_t firmware_write(void *context, uint32_t offset, const uint8_t *data, uint32_t bytes, bool last)
{
    uint32_t head[2] = {offset, last};

    (void)context;
    say('o', head, sizeof head);
    say('f', bytes > 0 ? data : key, bytes);
    return (uint8_t)firmware_result;
}

static uint8_t firmware_apply(void *context)
{
    (void)context;
    say('a', key, 0);
    return (uint8_t)firmware_result;
}

static void firmware_kept(void *context, uint32_t *bytes, uint32_t *crc)
{
    (void)context;
    *bytes = setting("BENCH_KEPT_BYTES", 0);
    *crc = setting("BENCH_KEPT_CRC", 0);
}

/* Says the bytes of the input after quantising, or the dequantised output; returns whether that was done. */
static bool convert(struct tinymlaas_inference *inference, int kind, const uint32_t *words, uint32_t count)
{
    float reals[16];
    bool done = tinymlaas_begin(inference);

    if (done) {
        memcpy(reals, words + 1, 4 * count);
        done = kind == 'q'   ? tinymlaas_quantise(inference, 0, words[0], reals, count)
               : kind == 'Q' ? tinymlaas_quantise_readings(inference, words[0], reals, count)
                             : tinymlaas_dequantise(inference, 0, words[0], reals, words[1]);
        if (done) {
            say('q', kind != 'u' ? tinymlaas_input(inference, 0) : reals,
                kind != 'u' ? tinymlaas_tensors(inference->image)->bytes : 4 * words[1]);
        }
        tinymlaas_end(inference);
    }
    return done;
}

static void reboot(void *context)
{
    (void)context;
    say('b', key, 0);
}

static void read_key(uint8_t to[64], const char *hexadecimal)
{
    for (int i = 0; i < 64; i++) {
        char digits[3] = {hexadecimal[2 * i], hexadecimal[2 * i + 1]};
        to[i] = (uint8_t)strtoul(digits, 0, 16);
    }
}

static void configure(struct tinymlaas_port *port)
{
    static struct tinymlaas_sensor sensors[40] = {{3303, "Cel", sense}, {3313, "m/s2", sense}};

    for (int i = 2; i < 40; i++) {
        sensors[i] = sensors[0];
    }
    port->page_bytes = page = setting("BENCH_PAGE_BYTES", 256);
    port->write_bytes = unit = setting("BENCH_WRITE_BYTES", 8);
    worn = setting("BENCH_WORN", 0);
    port->erase_bytes = setting("BENCH_ERASE_BYTES", 0);
    port->readable = setting("BENCH_ECC", 0) ? readable : 0;
    port->check_seconds = setting("BENCH_CHECK_SECONDS", 0);
    port->interface = getenv("BENCH_INTERFACE");
    port->peripherals = port->system = getenv("BENCH_TEXT");
    port->stack_bytes = setting("BENCH_STACK_BYTES", 0);
    port->trial_inferences = (uint16_t)setting("BENCH_TRIAL_INFERENCES", 0);
    port->crashed = getenv("BENCH_CRASHED") != 0 ? crashed : 0;
    port->microseconds = microseconds;
    port->reads_scales = setting("BENCH_READS_SCALES", 0);
    if (setting("BENCH_SLEEPS", 0)) {
        static struct tinymlaas_retained_state state;
        port->woke = woke;
        port->retained_state = &state;
    }
    port->sensors = sensors;
    port->sensor_count = (uint8_t)setting("BENCH_SENSORS", 0);
    if (getenv("BENCH_ROOT") != 0) {
        read_key(root, getenv("BENCH_ROOT"));
        port->keys = (struct tinymlaas_keys){(const uint8_t(*)[64])&key, root, 1, setting("BENCH_KEYS_VERSION", 0)};
        if (!setting("BENCH_KEEPS_VERIFY", 0)) {
            port->verify_with = tinymlaas_verify;
            port->verify = 0;
        }
    }
    if (setting("BENCH_UPDATER", 0)) {
        port->firmware_write = firmware_write;
        port->firmware_apply = firmware_apply;
        port->firmware_kept = firmware_kept;
        port->reboot = reboot;
    }
}

int main(int count, char **arguments)
{
    static _Alignas(16) uint8_t arena[1 << 16], content[1 << 17];
    static struct tinymlaas_port port = {
        .slot_bytes = SLOT, .erase = erase, .write = write_flash,
        .send = send_datagram, .seconds = seconds, .random = number, .hash = tinymlaas_hash, .verify = verify,
        .endpoint = "bench", .lifetime = 300, .maker = "tests", .model = "bench", .serial = "1", .firmware = "0.1",
        .board = "host", .core = "host", .system = "", .peripherals = "", .arena_bytes = sizeof arena, .fpu = 2,
    };
    struct tinymlaas_inference inference = {.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};
    uint32_t bytes, argument, answer;
    int kind, file = count == 3 ? open(arguments[1], O_RDWR) : -1;

    if (file < 0 || strlen(arguments[2]) != 128) {
        return 2;
    }
    read_key(key, arguments[2]);
    configure(&port);
    flash = mmap(0, FLASH + FLASH / unit + 4 + sizeof *port.retained, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_SHARED, file, 0);
    if (flash == MAP_FAILED) {
        return 3;
    }
    if (port.readable != 0) {
        written = flash + FLASH;
        for (uint32_t at = 0; at < FLASH; at += unit) {
            mark(flash + at, unit, written[at / unit] == 1);
        }
    }
    if (setting("BENCH_RETAINED", 0)) { /* the file is what outlives a reset here */
        port.retained = (struct tinymlaas_retained *)(flash + (FLASH + FLASH / unit + 3) / 4 * 4);
    }
    chance = setting("BENCH_SEED", 1);
    port.slots[0] = flash;
    port.slots[1] = flash + SLOT;
    port.journal = flash + 2 * SLOT;
    tinymlaas_agent_start(&agent, &port);
    while ((kind = getchar()) != EOF && fread(&bytes, 4, 1, stdin) == 1 && bytes <= sizeof content &&
           fread(content, 1, bytes, stdin) == bytes) {
        memcpy(&argument, content, 4);
        answer = 0;
        if (kind == 'd') { /* from an allocation of its own, so that a read beyond it is seen */
            uint8_t *datagram = malloc(bytes);
            memcpy(datagram, content, bytes);
            tinymlaas_agent_receive(&agent, datagram, bytes);
            free(datagram);
        } else if (kind == 't') {
            clock_seconds += argument;
            answer = tinymlaas_agent_tick(&agent);
        } else if (kind == 'i' || kind == 'I') {
            answer = infer(&inference, content, kind == 'I' ? bytes : 0);
        } else if (kind == 'w' || kind == 'W') {
            answer = (kind == 'w' ? failing : lying) >= 0; /* the last one has not happened */
            *(kind == 'w' ? &failing : &lying) = (int32_t)argument;
        } else if (kind == 'O') {
            memcpy(arena + argument, content + 4, bytes - 4);
            answer = infer(&inference, content, 0);
        } else if (kind == 'q' || kind == 'Q' || kind == 'u') {
            answer = convert(&inference, kind, (const uint32_t *)(const void *)content, bytes / 4 - 1);
        } else if (kind == 'j') {
            worn = argument;
        } else if (kind == 'k') {
            (argument ? tinymlaas_confirm : tinymlaas_reject)(&inference);
        } else if (kind == 'e') {
            answer = most_erased;
        } else if (kind == 'x') {
            firmware_result = argument;
        } else if (kind == 'h' && held.image == 0) {
            held = inference;
            answer = tinymlaas_begin(&held);
        } else if (kind == 'h') {
            answer = tinymlaas_run(&held) == 0 ? held.image->version : 0;
            tinymlaas_end(&held);
        } else if (kind == 'z') {
            clock_seconds += argument;
            inference.version = 0;
            tinymlaas_agent_start(&agent, &port);
        } else if (kind == 'c') {
            operations = (long)argument;
        }
        say('r', &answer, 4);
        fflush(stdout);
    }
    return 0;
}
