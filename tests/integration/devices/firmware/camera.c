/* Runs the frames on stdin from a driver's buffer, and installs the images that it is given, each after 20 frames. */
#include <stdio.h>

#include "firmware_crypto.h"
#include "keys.h"
#include "tinymlaas_code.h"
#include "updater.h"

enum { SLOT = 1 << 19, PAGE = 4096, FRAME_BYTES = 320 * 240 * 2 };

static _Alignas(64) uint8_t flash[2 * SLOT + 2 * PAGE], arena[TINYMLAAS_CODE_ARENA_BYTES_WITHOUT_FRAME];
static uint8_t frame[FRAME_BYTES], file[SLOT];
static struct tinymlaas_agent agent;

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return memset((void *)at, 0xff, bytes);
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    return memcpy((void *)at, data, bytes);
}

static const struct tinymlaas_port port = {
    .slots = {flash, flash + SLOT}, .slot_bytes = SLOT, .journal = flash + 2 * SLOT, .page_bytes = PAGE,
    .erase_bytes = PAGE, .write_bytes = 8, .erase = erase, .write = write_flash, .hash = tinymlaas_hash,
    .keys = TINYMLAAS_KEYS, .verify_with = tinymlaas_verify, .code = &TINYMLAAS_CODE, .core = "host",
    .arena_bytes = TINYMLAAS_CODE_ARENA_BYTES, .reads_scales = true,
};

static bool install(const char *path)
{
    uint32_t bytes = fread(file, 1, sizeof file, fopen(path, "rb"));

    return tinymlaas_updater_write(&agent, 0, file, bytes, true) == 0 && tinymlaas_updater_activate(&agent, false) == 0;
}

int main(int count, char **paths)
{
    struct tinymlaas_inference inference = {.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};

    memset(flash, 0xff, sizeof flash);
    tinymlaas_updater_start(&agent, &port);
    for (int number = 0; fread(frame, sizeof frame, 1, stdin) == 1; number++) {
        float score;

        if (number > 0 && number % 20 == 0 && !install(paths[number / 20])) {
            return 1;
        }
        if (tinymlaas_begin(&inference) || tinymlaas_begin_frame(&inference, frame, sizeof frame - 1)) {
            return 2;
        }
        if (tinymlaas_begin_frame(&inference, frame, sizeof frame)) {
            if (tinymlaas_run(&inference) != 0 || !tinymlaas_dequantise(&inference, 0, 0, &score, 1)) {
                return 3;
            }
            printf("%d %u %u %.9g\n", number, inference.version, agent.comparison.compared, score);
            tinymlaas_end(&inference);
        }
        tinymlaas_updater_tick(&agent);
    }
    printf("%zu\n", sizeof arena + sizeof frame + sizeof agent);
    return 0;
}
