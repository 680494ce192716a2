/* A device with an updatable module, as a shared library for test_long_run.py. */
#include <setjmp.h>

#include "firmware_crypto.h"
#include "keys.h"
#include "tinymlaas_code.h"
#include "updater.h"

enum { SLOT = 1 << 17, PAGE = 4096 };

static _Alignas(64) uint8_t flash[2 * SLOT + 2 * PAGE], arena[TINYMLAAS_CODE_ARENA_BYTES];
static struct tinymlaas_agent agent;
static struct tinymlaas_inference inference;
static jmp_buf power_cut;
static int operations_left;

static bool change(const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    bool is_cut = operations_left > 0 && --operations_left == 0;

    for (uint32_t i = 0; i < bytes >> is_cut; i++) {
        ((uint8_t *)at)[i] = data != 0 ? at[i] & data[i] : 0xff;
    }
    if (is_cut) {
        longjmp(power_cut, 1);
    }
    return true;
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return change(at, 0, bytes);
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    return change(at, data, bytes);
}

static const struct tinymlaas_port port = {
    .slots = {flash, flash + SLOT}, .slot_bytes = SLOT, .journal = flash + 2 * SLOT, .page_bytes = PAGE,
    .erase_bytes = PAGE, .write_bytes = 8, .erase = erase, .write = write_flash, .hash = tinymlaas_hash,
    .keys = TINYMLAAS_KEYS, .verify_with = tinymlaas_verify, .code = &TINYMLAAS_CODE, .core = "host",
    .arena_bytes = sizeof arena, .reads_scales = true,
    .trial_inferences = 500, /* long enough to meet several bad readings */
};

void power_on(bool is_new)
{
    if (is_new) {
        memset(flash, 0xff, sizeof flash);
    }
    memset(arena, 0xff, sizeof arena);
    inference = (struct tinymlaas_inference){.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};
    tinymlaas_updater_start(&agent, &port);
}

/* The power is cut in flash operation number `cut` of the download, unless that is 0. The image then comes again. */
int install(const uint8_t *image, uint32_t bytes, int cut)
{
    int result;

    operations_left = cut;
    if (setjmp(power_cut) != 0) {
        power_on(false);
    }
    result = tinymlaas_updater_write(&agent, 0, image, bytes, true);
    operations_left = 0;
    return result != 0 ? result : tinymlaas_updater_activate(&agent, false);
}

/* Returns the version that has answered, or the error. */
int infer(const float *readings, uint32_t count, float scores[3])
{
    int status = -1;

    if (tinymlaas_begin(&inference)) {
        status = tinymlaas_quantise(&inference, 0, 0, readings, count) ? tinymlaas_run(&inference) : -2;
        tinymlaas_dequantise(&inference, 0, 0, scores, 3);
        tinymlaas_end(&inference);
    }
    tinymlaas_updater_tick(&agent);
    return status != 0 ? status : (int)inference.version;
}

uint32_t count_errors(void)
{
    return agent.counters.errors + agent.comparison.failed;
}
