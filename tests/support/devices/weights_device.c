/* Gives the device of updater_device.c an updatable module, flash that cannot be executed, and power cuts. */
#include <stdlib.h>

#include "net_code.h"
#include "other_code.h"
#include "retrained_code.h"
#include "updater_device.c"

/* Of the one device that a test has at a time. */
static int32_t operations_left = -1;
static uint32_t last_eighths, chance = 1;
static bool is_encrypted, is_written[2 * SLOT + 2 * PAGE];
uint32_t slot_operations;

/* Returns how many bytes of an operation are done, and whether the power lasts for the next. */
static uint32_t done_of(struct device *device, const uint8_t *at, uint32_t bytes, bool *lasts)
{
    uint32_t done = operations_left == 0 ? bytes * last_eighths / 8 : bytes;

    device->flash_operations++;
    slot_operations += at < device->port.journal;
    *lasts = operations_left != 0;
    operations_left -= operations_left > 0;
    last_eighths = *lasts ? last_eighths : 0;
    return done;
}

/* Erased flash that is read through a cipher is noise, as on an ESP32. */
static uint8_t erased_byte(void)
{
    chance = chance * 1664525u + 1013904223u;
    return is_encrypted ? (uint8_t)(chance >> 24) : 0xff;
}

static bool erase_until_cut(void *context, const uint8_t *at, uint32_t bytes)
{
    struct device *device = context;
    bool lasts;

    for (uint32_t i = 0, done = done_of(device, at, bytes, &lasts); i < done; i++) {
        ((uint8_t *)at)[i] = erased_byte();
        is_written[at + i - device->flash] = false;
    }
    return lasts;
}

static bool write_until_cut(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    struct device *device = context;
    bool lasts;

    for (uint32_t i = 0, done = done_of(device, at, bytes, &lasts); i < done; i++) {
        if (is_written[at + i - device->flash] || (at - device->flash) % 16 != 0 || bytes % 16 != 0) {
            abort();
        }
        ((uint8_t *)at)[i] = data[i];
        is_written[at + i - device->flash] = is_encrypted || data[i] != 0xff;
    }
    return lasts;
}

static bool erased(void *context, const uint8_t *at, uint32_t bytes)
{
    return memchr(is_written + (at - ((struct device *)context)->flash), true, bytes) == 0;
}

/* The operation after so many is done to so many eighths, and none after it; -1 brings the power back. */
void cut_power(int32_t operations, uint32_t eighths)
{
    operations_left = operations;
    last_eighths = eighths;
}

/* Starts a firmware with the code of net (0), other (1) or retrained (2), or with none. Only that may execute its flash. */
void flash_firmware(struct device *device, uint32_t code, bool is_wake)
{
    device->port.code = code == 0 ? &net_code : code == 1 ? &other_code : code == 2 ? &retrained_code : 0;
    mprotect(device, sizeof *device, PROT_READ | PROT_WRITE | (device->port.code == 0 ? PROT_EXEC : 0));
    reset(device, is_wake, false);
}

void erase_chip(struct device *device, bool encrypts)
{
    is_encrypted = encrypts;
    cut_power(-1, 0);
    erase_until_cut(device, device->flash, sizeof device->flash);
    device->port.erase = erase_until_cut;
    device->port.write = write_until_cut;
    device->port.erased = encrypts ? erased : 0;
    device->port.write_bytes = 16;
}

void erase_journal(struct device *device)
{
    erase_until_cut(device, device->port.journal, 2 * PAGE);
}

void fill_arena(struct device *device, uint32_t start, uint32_t end)
{
    memset(device->arena + start, 0x5a, end - start);
}

void set_check_seconds(struct device *device, uint32_t seconds)
{
    device->port.check_seconds = seconds;
}

void read_flash(const struct device *device, uint8_t *to)
{
    memcpy(to, device->flash, sizeof device->flash);
}

void load_flash(struct device *device, const uint8_t *from)
{
    for (uint32_t i = 0; i < sizeof device->flash; i++) {
        device->flash[i] = from[i];
        is_written[i] = from[i] != 0xff;
    }
}

/* Reads a class name and a threshold of the weights that run; returns whether they have that threshold. */
bool describe(struct device *device, uint32_t index, char *name, float *threshold)
{
    bool found = tinymlaas_begin(&device->inference);
    const char *own = tinymlaas_class_name(device->inference.image, index);

    strcpy(name, own != 0 ? own : "?");
    found = found && tinymlaas_threshold(device->inference.image, index, threshold);
    tinymlaas_end(&device->inference);
    return found;
}

/* As firmware does that knows nothing of weights. */
int32_t run_in_place(struct device *device)
{
    int32_t status = tinymlaas_begin(&device->inference) ? tinymlaas_module_run(device->inference.image, device->arena) : 0;

    tinymlaas_end(&device->inference);
    return status;
}
