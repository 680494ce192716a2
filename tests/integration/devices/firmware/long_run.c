/* A device with a stream, as a shared library for lives/device.py.
 *
 * The linker's --wrap puts this file between the agent and its modules, which can so be made to hang or fail. */
#include "firmware_crypto.h"
#include "keys.h"
#include "strict_flash.h"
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

enum { STACK_BYTES = 1 << 16 };

static _Alignas(64) uint8_t arena[ARENA_BYTES], second_arena[ARENA_BYTES];
static struct tinymlaas_agent agent;
static struct tinymlaas_inference second_thread;
static struct tinymlaas_bridge bridge;
static net_detector detector;
static uint32_t reset_cause, judged_version;
static bool is_locked, is_fed;
static struct {
    struct tinymlaas_retained_state state;
    struct tinymlaas_retained counters;
    struct tinymlaas_retained_comparison comparison;
    struct tinymlaas_retained_reports reports;
} retained;

void feed_watchdog(void)
{
    is_fed = true;
}

static void lock(void *context)
{
    require(!is_locked, SHORT_LOCKS);
    is_locked = true;
}

static void unlock(void *context)
{
    require(is_locked, SHORT_LOCKS);
    is_locked = false;
}

static void begin_long_work(void)
{
    require(!is_locked, SHORT_LOCKS);
    require(is_fed, FED_WATCHDOG);
    is_fed = false;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    const uint8_t *held = (const uint8_t *)second_thread.image;

    begin_long_work();
    require(held == 0 || at + bytes <= held || at >= held + second_thread.image->bytes, HELD_MODULE_STAYS);
    return change_flash(at, data, bytes);
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return write_flash(context, at, 0, bytes);
}

static bool crashed(void *context)
{
    return reset_cause == CRASH;
}

static bool woke(void *context)
{
    /* Some chips keep their flag for a wake over a crash. */
    return reset_cause >= WAKE || (reset_cause == CRASH && shared->knows_crashes);
}

/* Returns what a module's run should return instead of its own status, or 0. */
static int32_t enter_module(const struct tinymlaas_image *image)
{
    begin_long_work();
    shared->runs++;
    if (image->version == shared->hanging_version) {
        longjmp(reset, HANG);
    }
    return image->version == shared->failing_version;
}

__typeof__(tinymlaas_selftest_step) __real_tinymlaas_selftest_step;

enum tinymlaas_test_result __wrap_tinymlaas_selftest_step(const struct tinymlaas_code *code,
                                                          const struct tinymlaas_image *image, uint8_t *at,
                                                          struct tinymlaas_test_progress *progress)
{
    require(!is_locked, SHORT_LOCKS);
    shared->runs++;
    if (image->version == shared->hanging_version && shared->hangs_in_test) {
        longjmp(reset, HANG);
    }
    if (image->version == shared->failing_version && shared->fails_in_test) {
        return TINYMLAAS_TEST_FAILED;
    }
    return __real_tinymlaas_selftest_step(code, image, at, progress);
}

#ifdef TINYMLAAS_WEIGHTS_ONLY
__typeof__(tinymlaas_weights_run) __real_tinymlaas_weights_run;

int32_t __wrap_tinymlaas_weights_run(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *at)
{
    return enter_module(image) != 0 ? 1 : __real_tinymlaas_weights_run(code, image, at);
}

static void describe_module(void)
{
    static _Alignas(16) uint8_t other[4096];
    static struct tinymlaas_code code;

    code = TINYMLAAS_CODE;
    memcpy(other, code.linked, code.linked->bytes);
    if (shared->other_firmware == OTHER_MODULE) {
        other[0] ^= 1;                   /* in the linked id */
        other[sizeof *code.linked] ^= 1; /* in the code id */
        code.linked = (const void *)other;
    } else if (shared->other_firmware == OTHER_WEIGHTS) {
        other[4] ^= 1; /* in the second half of the linked id */
        code.linked = (const void *)other;
    }
    port.code = &code;
    port.arena_bytes = shared->has_small_arena ? TINYMLAAS_CODE_MIN_ARENA_BYTES : sizeof arena;
}
#else
__typeof__(tinymlaas_module_run) __real_tinymlaas_module_run;

int32_t __wrap_tinymlaas_module_run(const struct tinymlaas_image *image, uint8_t *at)
{
    return enter_module(image) != 0 ? 1 : __real_tinymlaas_module_run(image, at);
}

static void describe_module(void)
{
    port.interface = shared->other_firmware == OTHER_MODULE ? "int8[7]->int8[7]" : 0;
    port.arena_bytes = shared->has_small_arena ? NET_ARENA_BYTES : sizeof arena;
}
#endif

static void start_detector(void)
{
    net_detector_init(&detector, 1, 0.8f, 20, 1);
}

static void start(uint32_t cause)
{
    describe_flash();
    describe_module();
    port.erase_bytes = shared->erase_bytes;
    port.erase = erase;
    port.write = write_flash;
    port.readable = shared->has_ecc ? readable : 0;
    port.hash = tinymlaas_hash;
    port.keys = (struct tinymlaas_keys)TINYMLAAS_KEYS;
    if (shared->key_count != 0) {
        port.keys = (struct tinymlaas_keys){shared->keys, shared->root, shared->key_count, shared->keys_version};
    }
    port.verify_with = verify_once;
    port.lock = lock;
    port.unlock = unlock;
    port.endpoint = "barometer";
    port.reads_scales = true;
    port.stack_bytes = shared->other_firmware == SMALL_STACK ? 1 : STACK_BYTES;
    port.seconds = shared->has_no_clock ? 0 : seconds;
    port.check_seconds = shared->check_seconds;
    port.trial_inferences = shared->trial_inferences;
    port.crashed = shared->knows_crashes ? crashed : 0;
    if (shared->knows_wakes) {
        port.woke = woke;
        port.retained_state = &retained.state;
    }
    if (shared->retains) {
        port.retained = &retained.counters;
        port.retained_comparison = &retained.comparison;
        port.retained_reports = &retained.reports;
    }
    if (cause == POWER_ON) {
        memset(&retained, rand_r(&shared->noise) % 2 * 0xa5, sizeof retained);
    }
    if (cause == WAKE_WITH_DAMAGED_RAM) {
        ((uint8_t *)&retained.state.agent)[rand_r(&shared->noise) % sizeof agent] ^= 1;
    }
    is_locked = false;
    second_thread = (struct tinymlaas_inference){.agent = &agent, .arena = second_arena, .arena_bytes = port.arena_bytes};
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

    shared->runs = shared->answering_version = 0;
    if (!tinymlaas_begin(&inference)) {
        return NO_MODULE;
    }
    shared->answering_version = inference.version;
    if (inference.version == shared->confirmed_version) {
        tinymlaas_confirm(&inference);
    }
    if (inference.version != judged_version && inference.version == shared->rejected_version) {
        tinymlaas_reject(&inference);
    }
    judged_version = inference.version;
    if (shared->follows_resets && inference.state_was_reset) {
        start_detector();
    }
    if (shared->bridges) {
        status = tinymlaas_feed_readings(&inference, &bridge, 1, 0, readings, count);
    } else {
        status = tinymlaas_quantise(&inference, 0, 0, readings, count) ? 0 : -1;
    }
    status = status != 0 ? status : tinymlaas_run(&inference);
    if (status == 0) {
        tinymlaas_dequantise(&inference, 0, 0, shared->scores, NET_OUTPUT0_ELEMENTS);
        shared->events += net_detect(&detector, tinymlaas_output(&inference, 0)) >= 0;
    }
    tinymlaas_end(&inference);
    return status;
}

static int dispatch(int action, const void *data, uint32_t size)
{
    static const uint8_t device_key[16];

    switch (action) {
    case START:
        start(size);
        return 0;
    case WRITE:
        return tinymlaas_updater_write(&agent, shared->offset, data, size, false);
    case ACTIVATE:
        return tinymlaas_updater_activate(&agent, false);
    case TRUST:
        return tinymlaas_updater_trust(&agent, data, size);
    case RETURN:
        return tinymlaas_updater_return(&agent);
    case SEND_REPORT:
        return tinymlaas_updater_report(&agent, device_key, sizeof device_key, shared->report, sizeof shared->report);
    case HOLD:
        return tinymlaas_begin(&second_thread) ? (int)second_thread.version : NO_MODULE;
    case RELEASE:
        tinymlaas_end(&second_thread);
        return 0;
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

    switch (setjmp(reset)) {
    case POWER_CUT:
        return POWER_CUT;
    case HANG:
        return HANG;
    }
    result = dispatch(action, data, size);
    require(!is_locked, SHORT_LOCKS);
    tinymlaas_updater_status(&agent, &status);
    shared->version = status.version;
    shared->is_settled = !status.testing && !status.on_trial;
    shared->is_testing = status.testing;
    shared->fault = status.fault;
    shared->fault_version = status.fault_version;
    shared->received = status.received;
    shared->received_version = status.received_version;
    shared->errors = status.counters.errors + agent.comparison.failed;
    return result;
}
