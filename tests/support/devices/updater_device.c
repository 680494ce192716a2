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
    struct tinymlaas_retained_state state;
    struct tinymlaas_retained counters;
    uint32_t seconds, flash_operations;
    bool woke, crashed;
    uint8_t keys[2][64];
    char name[128], firmware[8], interface[8];
    _Alignas(16) uint8_t arena[1024];
    _Alignas(16) uint8_t flash[2 * SLOT + 2 * PAGE];
};

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    ((struct device *)context)->flash_operations++;
    return memset((void *)at, 0xff, bytes);
}

static bool program(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    ((struct device *)context)->flash_operations++;
    for (uint32_t i = 0; i < bytes; i++) {
        ((uint8_t *)at)[i] &= data[i];
    }
    return true;
}

static uint32_t read_clock(void *context)
{
    return ((struct device *)context)->seconds;
}

static bool woke(void *context)
{
    return ((struct device *)context)->woke;
}

static bool crashed(void *context)
{
    return ((struct device *)context)->crashed;
}

/* A module may add its own duration to the last word of the arena. */
static uint32_t microseconds(void *context)
{
    uint32_t now;

    memcpy(&now, ((struct device *)context)->arena + 1020, sizeof now);
    return now;
}

uint32_t verifications; /* of all devices */

static bool verify(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64])
{
    verifications++;
    return tinymlaas_verify(key, digest, signature);
}

uint32_t flash_operations(const struct device *device)
{
    return device->flash_operations;
}

/* Flips a bit of the flash (0), the retained state (1), or the firmware's keys (2), version (3) or interface (4). */
void flip_bit(struct device *device, uint32_t where, uint32_t offset)
{
    void *places[] = {device->flash, &device->state.agent, device->keys, device->firmware, device->interface};

    ((uint8_t *)places[where])[offset] ^= 4;
}

/* The port has no clock until this is called. */
void set_clock(struct device *device, uint32_t seconds)
{
    device->seconds = seconds;
    device->port.seconds = read_clock;
}

void restart(struct device *device)
{
    device->inference = (struct tinymlaas_inference){&device->agent, device->arena, device->port.arena_bytes};
    tinymlaas_updater_start(&device->agent, &device->port);
}

/* Loses all RAM but the retained, and starts with these answers of the port. */
void reset(struct device *device, bool is_wake, bool is_crash)
{
    memset(&device->agent, 0xa5, sizeof device->agent);
    memset(device->arena, 0xa5, sizeof device->arena);
    device->woke = is_wake;
    device->crashed = is_crash;
    restart(device);
    device->woke = device->crashed = false;
}

/* Gives the port all that a device needs to sleep by a reset. */
void prepare_for_sleep(struct device *device)
{
    set_clock(device, 1);
    device->port.woke = woke;
    device->port.crashed = crashed;
    device->port.retained_state = &device->state;
    device->port.firmware = strcpy(device->firmware, "1.0");
    device->port.interface = device->interface;
    restart(device);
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
        .context = device, .microseconds = microseconds,
        .slots = {device->flash, device->flash + SLOT}, .slot_bytes = SLOT, .journal = device->flash + 2 * SLOT,
        .page_bytes = PAGE, .write_bytes = 8, .erase_bytes = PAGE, .erase = erase, .write = program,
        .hash = tinymlaas_hash, .keys = {device->keys, device->keys[1], 1, 0}, .verify_with = verify,
        .endpoint = device->name, .lifetime = 600, .maker = "tests", .core = "host", .fpu = 2,
        .arena_bytes = arena_bytes, .reads_scales = true, .compared_inferences = (uint16_t)compared,
        .answers_with_former = answers_with_former, .retained_comparison = retains ? &device->retained : 0,
        .retained_reports = retains ? &device->reports : 0, .retained = retains ? &device->counters : 0,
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

/* Infers without a tick, on all inputs one after the other; returns the bytes of all outputs, or 0. */
uint32_t infer_all(struct device *device, const uint8_t *inputs, uint8_t *outputs)
{
    struct tinymlaas_inference *inference = &device->inference;
    uint32_t bytes = 0;

    if (tinymlaas_begin(inference)) {
        for (uint32_t i = 0; i < inference->image->inputs; inputs += tinymlaas_tensors(inference->image)[i++].bytes) {
            memcpy(tinymlaas_input(inference, i), inputs, tinymlaas_tensors(inference->image)[i].bytes);
        }
        bytes = tinymlaas_run(inference) == 0 ? tinymlaas_module_pack(inference->image, true, device->arena, outputs) : 0;
        tinymlaas_end(inference);
    }
    return bytes;
}

/* Begins an inference that never ends. */
bool begin_inference(struct device *device)
{
    return tinymlaas_begin(&device->inference);
}
