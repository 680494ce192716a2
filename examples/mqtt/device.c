/* A device that takes its modules over MQTT: a Linux process, with libmosquitto and with memory as its flash.
 *
 *     device NAME HOST PORT PREFIX SECONDS      with its key, in hexadecimal, in DEVICE_KEY
 *
 * It publishes its report to PREFIX/NAME/report every SECONDS and whenever it has news, and takes from
 * PREFIX/NAME/order, with numbers least significant byte first:
 *
 *     W version:4 offset:4 last:1 changing:1 bytes...      a piece of an image
 *     K bytes...                                           a key list
 *     B version:4                                          go back from this version
 *
 * Any message may be lost or come twice. */
#include <mosquitto.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "firmware_crypto.h"
#include "keys.h"
#include "updater.h"

enum { SLOT_BYTES = 1 << 18, PAGE_BYTES = 4096, PIECE_HEAD_BYTES = 11, INFERENCE_MILLISECONDS = 200 };

static _Alignas(64) uint8_t arena[1 << 16];
static struct tinymlaas_agent agent;
static struct tinymlaas_retained_reports retained_reports; /* on a chip, in RAM that survives sleep and resets */
static uint8_t key[64];
static uint32_t key_bytes;
static char orders[256], reports[256];

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    (void)context;
    return memset((void *)(uintptr_t)at, 0xff, bytes) != 0;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    char *to = (char *)(uintptr_t)at;

    (void)context;
    memcpy(to, data, bytes);
    __builtin___clear_cache(to, to + bytes);
    return true;
}

static uint32_t number_at(const uint8_t *at)
{
    uint32_t number;

    memcpy(&number, at, sizeof number);
    return number;
}

static void take_piece(const uint8_t *order, uint32_t bytes, const struct tinymlaas_status *status)
{
    uint32_t version = number_at(order + 1), offset = number_at(order + 5);
    bool last = order[9], changing = order[10];

    if (offset != 0 && version != status->received_version) {
        return; /* a late piece of another image */
    }
    if (tinymlaas_updater_write(&agent, offset, order + PIECE_HEAD_BYTES, bytes - PIECE_HEAD_BYTES, last) == TINYMLAAS_OK &&
        last) {
        (void)tinymlaas_updater_activate(&agent, changing);
    }
}

/* Results need no answer: the next report has them. */
static void take_order(struct mosquitto *client, void *context, const struct mosquitto_message *message)
{
    const uint8_t *order = message->payload;
    uint32_t bytes = (uint32_t)message->payloadlen;
    struct tinymlaas_status status;

    (void)client;
    (void)context;
    tinymlaas_updater_status(&agent, &status);
    if (bytes > PIECE_HEAD_BYTES && order[0] == 'W') {
        take_piece(order, bytes, &status);
    } else if (bytes > 1 && order[0] == 'K') {
        (void)tinymlaas_updater_trust(&agent, order + 1, bytes - 1);
    } else if (bytes == 5 && order[0] == 'B' && number_at(order + 1) == status.version) {
        (void)tinymlaas_updater_return(&agent);
    }
}

static void subscribe(struct mosquitto *client, void *context, int result)
{
    (void)context;
    (void)result;
    mosquitto_subscribe(client, 0, orders, 1);
}

/* Runs the module on noise, where a firmware has its sensor. */
static void infer(void)
{
    static struct tinymlaas_inference inference = {.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};

    if (tinymlaas_begin(&inference)) {
        float value = 0.0f;
        uint32_t i = 0;
        /* Integers without a scale are taken for pixels. */
        const struct tinymlaas_tensor *input = tinymlaas_tensors(inference.image);
        float most = input->type != TINYMLAAS_FLOAT32 && input->scale == 0.0f ? 127.0f : 1.0f;

        do {
            value = (float)drand48() * most;
        } while (tinymlaas_quantise_readings(&inference, i++, &value, 1));
        (void)tinymlaas_run(&inference);
        tinymlaas_end(&inference);
    }
}

static int64_t milliseconds(void)
{
    struct timespec now;

    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static uint32_t uptime(void *context)
{
    (void)context;
    return (uint32_t)(milliseconds() / 1000);
}

static void serve(struct mosquitto *client, uint32_t seconds)
{
    for (int64_t inferred = 0, reported = 0;;) {
        uint8_t report[TINYMLAAS_REPORT_BYTES];

        if (mosquitto_loop(client, INFERENCE_MILLISECONDS, 1) != MOSQ_ERR_SUCCESS) {
            sleep(1);
            (void)mosquitto_reconnect(client);
        }
        if (milliseconds() - inferred >= INFERENCE_MILLISECONDS) {
            inferred = milliseconds();
            infer();
        }
        if (tinymlaas_updater_tick(&agent) || milliseconds() - reported >= 1000 * (int64_t)seconds) {
            uint32_t bytes = tinymlaas_updater_report(&agent, key, key_bytes, report, sizeof report);

            reported = milliseconds();
            (void)mosquitto_publish(client, 0, reports, (int)bytes, report, 1, false);
        }
    }
}

int main(int count, char **arguments)
{
    enum { FLASH_BYTES = 2 * (SLOT_BYTES + PAGE_BYTES) };
    uint8_t *flash = mmap(0, FLASH_BYTES, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    const char *hexadecimal = getenv("DEVICE_KEY");
    static struct tinymlaas_port port = {
        .slot_bytes = SLOT_BYTES,
        .page_bytes = PAGE_BYTES,
        .erase_bytes = PAGE_BYTES,
        .write_bytes = 8,
        .erase = erase,
        .write = write_flash,
        .seconds = uptime,
        .retained_reports = &retained_reports,
        .hash = tinymlaas_hash,
        .keys = TINYMLAAS_KEYS,
        .verify_with = tinymlaas_verify,
        .board = "host",
        .core = "host",
        .fpu = 2,
        .float_abi = 2,
        .arena_bytes = sizeof arena,
    };
    struct mosquitto *client;

    if (count != 6 || hexadecimal == 0 || flash == MAP_FAILED) {
        fprintf(stderr, "usage: DEVICE_KEY=... device NAME HOST PORT PREFIX SECONDS\n");
        return 2;
    }
    while (key_bytes < sizeof key && sscanf(hexadecimal + 2 * key_bytes, "%2hhx", key + key_bytes) == 1) {
        key_bytes++;
    }
    snprintf(orders, sizeof orders, "%s/%s/order", arguments[4], arguments[1]);
    snprintf(reports, sizeof reports, "%s/%s/report", arguments[4], arguments[1]);
    srand48(getpid());
    memset(flash, 0xff, FLASH_BYTES);
    port.slots[0] = flash;
    port.slots[1] = flash + SLOT_BYTES;
    port.journal = flash + 2 * SLOT_BYTES;
    port.endpoint = arguments[1];
    port.lifetime = 60 + 10 * (uint32_t)atoi(arguments[5]);
    tinymlaas_updater_start(&agent, &port);

    mosquitto_lib_init();
    client = mosquitto_new(0, true, 0);
    mosquitto_connect_callback_set(client, subscribe);
    mosquitto_message_callback_set(client, take_order);
    (void)mosquitto_connect(client, arguments[2], atoi(arguments[3]), 60);
    serve(client, (uint32_t)atoi(arguments[5]));
}
