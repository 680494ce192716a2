/* A device with a stream, as a shared library for lives/device.py. Its flash is strict about its rules. */
#include <setjmp.h>
#include <stdlib.h>

#include "firmware_crypto.h"
#include "keys.h"
#include "updater.h"

static struct tinymlaas_inference inference;

#ifdef TINYMLAAS_WEIGHTS_ONLY
#include "tinymlaas_code.h"
#define NET_WEIGHTS inference.image
#define ARENA_BYTES TINYMLAAS_CODE_ARENA_BYTES
#else
#define ARENA_BYTES (3 * NET_ARENA_BYTES + 256) /* for two modules, and a copy of the inputs and outputs */
#endif
#include "net.h"

#ifndef NET_MOST_SMOOTHED /* the module has no detector */
#define net_detector int
#define net_detector_init(...)
#define net_detect(...) (-1)
#endif

enum { START, WRITE, ACTIVATE, TRUST, RETURN, REPORT, TICK, TURN };
enum { POWER_ON, CRASH, WAKE };
enum { NO_MODULE = -2, POWER_CUT = -3, HANG = -4 };

/* As `Shared` in device.py, which describes the fields. */
struct {
    uint8_t *flash, *torn;
    uint32_t slot_0, slot_1, slot_bytes, erase_bytes, journal, page_bytes, write_bytes;
    uint32_t has_ecc, has_small_arena, knows_crashes, follows_resets, bridges, trial_inferences, is_other_firmware;
    uint32_t seconds, operations_left, noise, hanging_version, rejected_version;
    uint32_t broken_rules, events, runs, answering_version, version, is_settled, fault, errors;
    float scores[4];
} shared;

static _Alignas(64) uint8_t arena[ARENA_BYTES];
static struct tinymlaas_agent agent;
static struct tinymlaas_port port;
static struct tinymlaas_retained_state retained;
static struct tinymlaas_bridge bridge;
static net_detector detector;
static uint32_t reset_cause, judged_version;
static jmp_buf power_cut;

static bool is_within(const uint8_t *at, uint32_t bytes, const uint8_t *start, uint32_t size, uint32_t unit)
{
    return at >= start && at + bytes <= start + size && (at - start) % unit == 0 && bytes % unit == 0;
}

/* Writes, or erases if `data` is null. A cut leaves some bits unchanged: of one unit, or of the whole page. */
static bool change(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    const bool is_cut = shared.operations_left > 0 && --shared.operations_left == 0;
    const uint32_t unit = data != 0 ? port.write_bytes : bytes;
    const uint32_t done = is_cut ? rand_r(&shared.noise) % (bytes / unit) * unit : bytes;
    uint8_t *to = (uint8_t *)at;
    uint8_t *torn = shared.torn + (at - shared.flash);

    if (!is_within(at, bytes, port.journal, 2 * port.page_bytes, data != 0 ? unit : port.page_bytes) &&
        !is_within(at, bytes, port.slots[at >= port.slots[1]], port.slot_bytes, data != 0 ? unit : port.erase_bytes)) {
        shared.broken_rules++;
        return false;
    }
    if (data == 0) {
        memset(to, 0xff, done);
        memset(torn, 0, done);
    }
    for (uint32_t i = 0; data != 0 && i < done; i++) {
        shared.broken_rules += to[i] != 0xff || torn[i];
        to[i] &= data[i];
    }
    if (!is_cut) {
        return true;
    }
    for (uint32_t i = done; i < done + unit; i++) {
        const uint8_t bits = rand_r(&shared.noise) >> 8;

        to[i] = data != 0 ? to[i] & (data[i] | bits) : to[i] | bits;
        torn[i] = shared.has_ecc;
    }
    longjmp(power_cut, 1);
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return change(context, at, 0, bytes);
}

static bool readable(void *context, const uint8_t *at, uint32_t bytes)
{
    return memchr(shared.torn + (at - shared.flash), 1, bytes) == 0;
}

/* Remembers the agent's own verdicts, since thousands of starts ask the same. */
static bool verify(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64])
{
    static struct {
        uint8_t question[160];
        bool answer;
    } cache[1 << 14];
    uint8_t question[160];
    uint32_t row;

    memcpy(question, key, 64);
    memcpy(question + 64, digest, 32);
    memcpy(question + 96, signature, 64);
    row = tinymlaas_digest(TINYMLAAS_DIGEST, question, sizeof question) >> 18;
    if (memcmp(cache[row].question, question, sizeof question) != 0) {
        memcpy(cache[row].question, question, sizeof question);
        cache[row].answer = tinymlaas_verify(key, digest, signature);
    }
    return cache[row].answer;
}

static bool crashed(void *context)
{
    return reset_cause == CRASH;
}

static bool woke(void *context)
{
    return reset_cause == WAKE;
}

static uint32_t seconds(void *context)
{
    return shared.seconds;
}

#ifdef TINYMLAAS_WEIGHTS_ONLY
static int32_t count_run(uint8_t *at, const uint8_t *constants)
{
    shared.runs++;
    return TINYMLAAS_CODE.run(at, constants);
}

/* The other firmware has another code id. */
static void describe_module(void)
{
    static _Alignas(16) uint8_t other[4096];
    static struct tinymlaas_code code;

    code = TINYMLAAS_CODE;
    code.run = count_run;
    if (shared.is_other_firmware) {
        memcpy(other, code.linked, code.linked->bytes);
        other[0] ^= 1;                   /* in the linked id */
        other[sizeof *code.linked] ^= 1; /* in the code id */
        code.linked = (const void *)other;
    }
    port.code = &code;
    port.arena_bytes = shared.has_small_arena ? TINYMLAAS_CODE_MIN_ARENA_BYTES : sizeof arena;
}
#else
/* The other firmware is written for other tensors. */
static void describe_module(void)
{
    port.interface = shared.is_other_firmware ? "int8[7]->int8[7]" : 0;
    port.arena_bytes = shared.has_small_arena ? NET_ARENA_BYTES : sizeof arena;
}
#endif

static void start_detector(void)
{
    net_detector_init(&detector, 1, 0.8f, 20, 1);
}

static void start(uint32_t cause)
{
    port = (struct tinymlaas_port){
        .slots = {shared.flash + shared.slot_0, shared.flash + shared.slot_1},
        .slot_bytes = shared.slot_bytes,
        .erase_bytes = shared.erase_bytes,
        .journal = shared.flash + shared.journal,
        .page_bytes = shared.page_bytes,
        .write_bytes = shared.write_bytes,
        .erase = erase,
        .write = change,
        .readable = shared.has_ecc ? readable : 0,
        .hash = tinymlaas_hash,
        .keys = TINYMLAAS_KEYS,
        .verify_with = verify,
        .core = "host",
        .fpu = 2,
        .reads_scales = true,
        .trial_inferences = shared.trial_inferences,
        .crashed = shared.knows_crashes ? crashed : 0,
        .seconds = seconds,
        .woke = woke,
        .retained_state = &retained,
    };
    describe_module();
    reset_cause = cause;
    judged_version = 0;
    memset(arena, 0xff, sizeof arena);
    memset(&bridge, 0, sizeof bridge);
    inference = (struct tinymlaas_inference){.agent = &agent, .arena = arena, .arena_bytes = port.arena_bytes};
    start_detector();
    tinymlaas_updater_start(&agent, &port);
}

/* One turn of the firmware's loop. Returns its status. */
static int turn(const float *readings, uint32_t count)
{
    int status;

    shared.runs = shared.answering_version = 0;
    if (!tinymlaas_begin(&inference)) {
        return NO_MODULE;
    }
    shared.answering_version = inference.version;
    if (inference.version == shared.hanging_version) {
        return HANG;
    }
    if (inference.version != judged_version && inference.version == shared.rejected_version) {
        tinymlaas_reject(&inference);
    }
    judged_version = inference.version;
    if (shared.follows_resets && inference.state_was_reset) {
        start_detector();
    }
    if (shared.bridges) {
        status = tinymlaas_feed_readings(&inference, &bridge, 1, 0, readings, count);
    } else {
        status = tinymlaas_quantise(&inference, 0, 0, readings, count) ? 0 : -1;
    }
    status = status != 0 ? status : tinymlaas_run(&inference);
    if (status == 0) {
        tinymlaas_dequantise(&inference, 0, 0, shared.scores, NET_OUTPUT0_ELEMENTS);
        shared.events += net_detect(&detector, tinymlaas_output(&inference, 0)) >= 0;
    }
    tinymlaas_end(&inference);
    return status;
}

static int dispatch(int action, const void *data, uint32_t size)
{
    static uint8_t report[TINYMLAAS_REPORT_BYTES];

    switch (action) {
    case START:
        start(size);
        return 0;
    case WRITE:
        return tinymlaas_updater_write(&agent, 0, data, size, false);
    case ACTIVATE:
        return tinymlaas_updater_activate(&agent, false);
    case TRUST:
        return tinymlaas_updater_trust(&agent, data, size);
    case RETURN:
        return tinymlaas_updater_return(&agent);
    case REPORT:
        return tinymlaas_updater_report(&agent, report, 16, report, sizeof report);
    case TICK:
        return tinymlaas_updater_tick(&agent);
    default:
        return turn(data, size / sizeof(float));
    }
}

int act(int action, const void *data, uint32_t size)
{
    struct tinymlaas_status status;
    int result;

    if (setjmp(power_cut) != 0) {
        return POWER_CUT;
    }
    result = dispatch(action, data, size);
    tinymlaas_updater_status(&agent, &status);
    shared.version = status.version;
    shared.is_settled = !status.testing && !status.on_trial;
    shared.fault = status.fault;
    shared.errors = status.counters.errors + agent.comparison.failed;
    return result;
}
