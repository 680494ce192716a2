/* A device without LwM2M as a shared library, for updater_device.py. */
#include <string.h>
#include <sys/mman.h>

#include "firmware_crypto.h"
#include "updater.h"

enum { SLOT = 1 << 15, PAGE = 1024 };

struct device {
    struct tinymlaas_agent agent;
    struct tinymlaas_port port;
    struct tinymlaas_inference inference;
    struct tinymlaas_retained_comparison retained;
    struct tinymlaas_retained_reports reports;
    uint32_t seconds;
    uint8_t keys[2][64];
    char name[128];
    _Alignas(16) uint8_t arena[1024];
    _Alignas(16) uint8_t flash[2 * SLOT + 2 * PAGE];
};

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    (void)context;
    return memset((void *)at, 0xff, bytes);
}

static bool program(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    (void)context;
    for (uint32_t i = 0; i < bytes; i++) {
        ((uint8_t *)at)[i] &= data[i];
    }
    return true;
}

static uint32_t read_clock(void *context)
{
    return ((struct device *)context)->seconds;
}

/* The port has no clock until this is called. */
void set_clock(struct device *device, uint32_t seconds)
{
    device->seconds = seconds;
    device->port.context = device;
    device->port.seconds = read_clock;
}

void restart(struct device *device)
{
    device->inference = (struct tinymlaas_inference){&device->agent, device->arena, device->port.arena_bytes};
    tinymlaas_updater_start(&device->agent, &device->port);
}

/* Starts a firmware that has an arena of another size. */
void restart_with_arena(struct device *device, uint32_t arena_bytes)
{
    device->port.arena_bytes = arena_bytes;
    restart(device);
}

/* The result is also the device's agent. `keys` are that for images, and the root. */
struct device *create(const char *name, const uint8_t keys[128], uint32_t arena_bytes, uint32_t compared,
                      bool answers_with_former, bool retains)
{
    struct device *device = mmap(0, sizeof *device, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    memset(device->flash, 0xff, sizeof device->flash);
    memset(device->arena, 0xa5, sizeof device->arena);
    memcpy(device->keys, keys, sizeof device->keys);
    strcpy(device->name, name);
    device->port = (struct tinymlaas_port){
        .slots = {device->flash, device->flash + SLOT}, .slot_bytes = SLOT, .journal = device->flash + 2 * SLOT,
        .page_bytes = PAGE, .write_bytes = 8, .erase_bytes = PAGE, .erase = erase, .write = program,
        .hash = tinymlaas_hash, .keys = {device->keys, device->keys[1], 1, 0}, .verify_with = tinymlaas_verify,
        .endpoint = device->name, .lifetime = 600, .maker = "tests", .core = "host", .fpu = 2,
        .arena_bytes = arena_bytes, .reads_scales = true, .compared_inferences = (uint16_t)compared,
        .answers_with_former = answers_with_former, .retained_comparison = retains ? &device->retained : 0,
        .retained_reports = retains ? &device->reports : 0,
    };
    restart(device);
    return device;
}

/* Returns the first byte of the output, or -1. It is -2 if the agent has written behind the arena. */
int infer(struct device *device, const uint8_t input[4])
{
    int answer = -1;

    if (tinymlaas_begin(&device->inference)) {
        memcpy(tinymlaas_input(&device->inference, 0), input, 4);
        if (tinymlaas_run(&device->inference) == 0) {
            answer = *(const uint8_t *)tinymlaas_output(&device->inference, 0);
        }
        tinymlaas_end(&device->inference);
    }
    (void)tinymlaas_updater_tick(&device->agent);
    return device->arena[device->port.arena_bytes] == 0xa5 ? answer : -2;
}
