/* The firmware of wake.py, for QEMU's mps2-an386. It prints a name and a number on each line. */
#include <string.h>

#include "firmware_crypto.h"
#include "keys.h"
#include "mps2.h"
#include "updater.h"

enum { TRIAL_INFERENCES = 12, MINUTE = 60 };

static struct tinymlaas_agent agent;
static struct tinymlaas_inference inference;
static _Alignas(64) uint8_t arena[1 << 18];
static struct tinymlaas_retained_state state;
static uint32_t clock_seconds = 1;
static bool has_slept;

static uint32_t seconds(void *context)
{
    return clock_seconds;
}

static bool woke(void *context)
{
    return has_slept;
}

static const struct tinymlaas_port port = {
    .slots = {FLASH, FLASH + SLOT_BYTES}, .slot_bytes = SLOT_BYTES, .journal = FLASH + 2 * SLOT_BYTES,
    .page_bytes = PAGE_BYTES, .erase_bytes = PAGE_BYTES, .write_bytes = 8, .erase = erase, .write = write_flash,
    .hash = tinymlaas_hash, .keys = TINYMLAAS_KEYS, .verify_with = tinymlaas_verify, .seconds = seconds,
    .core = "cortex-m4", .fpu = 1, .dsp = 1, .arena_bytes = sizeof arena, .woke = woke, .retained_state = &state,
};

/* Prints the timer's ticks during a statement. */
#define MEASURE(name, statement)       \
    do {                               \
        uint32_t began = TIMER[1];     \
        statement;                     \
        print(name, began - TIMER[1]); \
    } while (0)

static void lose_ram(bool in_sleep)
{
    memset(&agent, 0xa5, sizeof agent);
    inference = (struct tinymlaas_inference){.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};
    has_slept = in_sleep;
    clock_seconds += MINUTE;
}

static void infer_and_tick(void)
{
    if (tinymlaas_begin(&inference)) {
        *(uint8_t *)tinymlaas_input(&inference, 0) = (uint8_t)(clock_seconds / MINUTE);
        (void)tinymlaas_run(&inference);
        tinymlaas_end(&inference);
    }
    (void)tinymlaas_updater_tick(&agent);
}

static void install(uint32_t version)
{
    (void)tinymlaas_updater_write(&agent, 0, (const uint8_t *)FILE_OF(version), FILE_OF(version)->bytes, true);
    (void)tinymlaas_updater_activate(&agent, false);
    for (int i = 0; i < TRIAL_INFERENCES; i++) {
        clock_seconds += MINUTE;
        infer_and_tick();
    }
}

static void measure_start(const char *name, bool is_wake)
{
    lose_ram(is_wake);
    MEASURE(name, tinymlaas_updater_start(&agent, &port));
}

static void print_version(const char *name)
{
    struct tinymlaas_status status;

    tinymlaas_updater_status(&agent, &status);
    print(name, status.version);
}

int main(void)
{
    start_board();
    MEASURE("nothing", );
    lose_ram(false); /* which also gives the inference its agent */
    tinymlaas_updater_start(&agent, &port);
    install(1);
    measure_start("the first wake after a write to a slot", true);
    measure_start("a wake", true);
    MEASURE("an inference and a tick", infer_and_tick());
    MEASURE("a tick", tinymlaas_updater_tick(&agent));
    measure_start("power-on", false);
    install(2);
    lose_ram(true);
    tinymlaas_updater_start(&agent, &port);
    measure_start("a wake during a comparison", true);
    MEASURE("a compared inference and a tick", infer_and_tick());
    print_version("version");
    FLASH[SLOT_BYTES + FILE_OF(2)->bytes / 2] ^= 1;
    lose_ram(false);
    tinymlaas_updater_start(&agent, &port);
    print_version("version after a change");
    end_emulation();
}
