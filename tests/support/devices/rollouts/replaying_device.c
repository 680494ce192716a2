/* A device with the real agent as a shared library, for replaying_device.py. */
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "firmware_crypto.h"
#include "updater.h"

enum { SLOT = 1 << 13, PAGE = 1024, STATE = 16 };

struct device {
    struct tinymlaas_agent agent;
    struct tinymlaas_port port;
    struct tinymlaas_inference inference;
    struct tinymlaas_retained counters;
    struct tinymlaas_retained_comparison comparison;
    struct tinymlaas_retained_reports reports;
    struct tinymlaas_retained_state retained;
    uint32_t now;
    bool sleeps;
    float state[STATE];
    uint8_t key[64];
    _Alignas(16) uint8_t arena[2048];
    _Alignas(16) uint8_t flash[2 * (SLOT + PAGE)];
};

static bool erase(void *device, const uint8_t *at, uint32_t bytes) { return memset((void *)at, 0xff, bytes); }

static bool program(void *device, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    return memcpy((void *)at, data, bytes);
}

static uint32_t read_clock(void *device) { return ((struct device *)device)->now; }

static bool has_woken(void *device) { return ((struct device *)device)->sleeps; }

static bool has_crashed(void *device) { return false; }

static void start(struct device *device)
{
    memset(&device->agent, 0xa5, sizeof device->agent);
    memset(device->arena, 0xa5, sizeof device->arena);
    device->inference = (struct tinymlaas_inference){
        .agent = &device->agent, .arena = device->arena, .arena_bytes = sizeof device->arena};
    tinymlaas_updater_start(&device->agent, &device->port);
}

/* The result is also the device's agent. One that `sleeps` is reset before each inference. */
struct device *create(const uint8_t key[64], bool sleeps)
{
    struct device *device = mmap(0, sizeof *device, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    memset(device->flash, 0xff, sizeof device->flash);
    memcpy(device->key, key, sizeof device->key);
    device->port = (struct tinymlaas_port){
        .context = device, .slots = {device->flash, device->flash + SLOT}, .slot_bytes = SLOT,
        .journal = device->flash + 2 * SLOT, .page_bytes = PAGE, .erase_bytes = PAGE, .write_bytes = 8,
        .erase = erase, .write = program, .seconds = read_clock, .hash = tinymlaas_hash,
        .keys = {(const uint8_t(*)[64])device->key, 0, 1, 0}, .verify_with = tinymlaas_verify,
        .endpoint = "device", .core = "host", .fpu = 2, .arena_bytes = sizeof device->arena,
        .retained = &device->counters, .retained_comparison = &device->comparison, .retained_reports = &device->reports,
        .retained_state = &device->retained, .woke = has_woken, .crashed = has_crashed,
    };
    start(device);
    device->sleeps = sleeps;
    return device;
}

void destroy(struct device *device) { munmap(device, sizeof *device); }

/* Runs the inferences from `first` up to `end`, one each `period`; returns whether there is news. Each input is a row of
 * `table` and the inference's number. If the module has a second input, the firmware feeds its second output back. */
bool live(struct device *device, const float *table, uint32_t width, const int64_t *rows, uint32_t first, uint32_t end,
          uint32_t period)
{
    struct tinymlaas_inference *inference = &device->inference;
    bool news = false;

    for (uint32_t number = first; number < end; number++) {
        device->now = 1 + number * period;
        if (device->sleeps) {
            start(device);
        }
        if (tinymlaas_begin(inference)) {
            float *input = tinymlaas_input(inference, 0);
            bool has_state = inference->image->inputs == 2;

            memcpy(input, table + rows[number] * width, width * sizeof *input);
            input[width] = (float)number;
            if (has_state) {
                memcpy(tinymlaas_input(inference, 1), device->state, sizeof device->state);
            }
            if (tinymlaas_run(inference) == 0 && has_state) {
                memcpy(device->state, tinymlaas_output(inference, 1), sizeof device->state);
            }
            tinymlaas_end(inference);
        }
        news |= tinymlaas_updater_tick(&device->agent);
    }
    return news;
}
