/* A model whose weights are updated over the air, for ESP-IDF 5 or later and Arduino-ESP32 3 or later.
 * tinymlaas/agent.h has the functions that run it: tinymlaas_begin, tinymlaas_run, tinymlaas_end and their neighbours.
 * Call all of them from tasks, never from an interrupt handler. */
#ifndef TINYMLAAS_ESP_H
#define TINYMLAAS_ESP_H

#include "esp_err.h"

#include "tinymlaas/esp_model.h"
#include "tinymlaas/updater.h"

#ifdef __cplusplus
extern "C" {
#endif

struct tinymlaas_esp_config {
    /* What `tinymlaas devices add NAME` took and printed. One that is null or empty is read from the string "name" or
     * "key" in the NVS namespace "tinymlaas", so that all devices can have one firmware; call nvs_flash_init first. */
    const char *name, *key;
    uint32_t report_seconds; /* between two reports without news, a sleep included; 0: 60 */
    void (*configure)(struct tinymlaas_port *port); /* may set optional fields, such as `trial_inferences`; or null */
};

/* Finds the newest good weights, and starts the task that supervises trials and sends reports. Call it once, before
 * all else. After an error, which it logs with its remedy, the model still runs but gets no updates. */
esp_err_t tinymlaas_esp_start(const struct tinymlaas_esp_config *config);

extern struct tinymlaas_agent tinymlaas_esp_agent;

/* Defines a struct tinymlaas_inference with its arena. Each task that runs the model needs its own. */
#ifdef TINYMLAAS_ALLOCATED_ARENA /* in PSRAM, by the first tinymlaas_begin: Arduino has none for static arrays */
#ifdef __cplusplus
#define TINYMLAAS_INFERENCE_DEFINE(name) static struct tinymlaas_inference name = TINYMLAAS_ESP_INFERENCE(nullptr)
#else
#define TINYMLAAS_INFERENCE_DEFINE(name)                                                                               \
    static struct tinymlaas_inference name = {.agent = &tinymlaas_esp_agent, .arena_bytes = TINYMLAAS_ESP_ARENA_BYTES}
#endif
#else
#define TINYMLAAS_INFERENCE_DEFINE(name)                                                                               \
    static uint8_t name##_arena[TINYMLAAS_ESP_ARENA_BYTES] TINYMLAAS_ESP_ARENA_ATTRIBUTES;                             \
    static struct tinymlaas_inference name = TINYMLAAS_ESP_INFERENCE(name##_arena)
#endif

#ifdef __cplusplus /* where -Wextra objects to the fields that an initialiser leaves out */
static inline tinymlaas_inference TINYMLAAS_ESP_INFERENCE(uint8_t *arena)
{
    tinymlaas_inference inference = {};

    inference.agent = &tinymlaas_esp_agent;
    inference.arena = arena;
    inference.arena_bytes = TINYMLAAS_ESP_ARENA_BYTES;
    return inference;
}
#else
#define TINYMLAAS_ESP_INFERENCE(memory) {.agent = &tinymlaas_esp_agent, .arena = memory, .arena_bytes = sizeof memory}
#endif

/* Tells which weights run (TINYMLAAS_LINKED: the firmware's own), whether they are on trial, and their counters. */
void tinymlaas_esp_status(struct tinymlaas_status *status);

/* The next two do what is due in the calling task, which may be to verify a signature: it needs 4 kB of free stack. */

/* Whether the server has yet to hear of a change. A device that sleeps need not start its radio otherwise. */
bool tinymlaas_esp_has_news(void);

/* Call this just before esp_deep_sleep_start, outside tinymlaas_begin and tinymlaas_end. It waits for a write to
 * flash to end, and keeps the lock: if the chip does not sleep after all, call tinymlaas_esp_unlock. */
void tinymlaas_esp_prepare_sleep(void);

/* The rest is for a transport other than that of tinymlaas_esp_mqtt.h. */

/* Has the supervising task call `send` with a report now, and whenever one is due; null while there is no connection.
 * `send` returns false if it has failed, and gets another report within ten seconds. */
void tinymlaas_esp_set_sender(bool (*send)(const uint8_t *report, uint32_t bytes));

/* Carries out one message of the MQTT bridge, however it has come. The calling task needs 4 kB of free stack. */
void tinymlaas_esp_take_order(const uint8_t *order, uint32_t bytes);

/* Between these two, such a task may call the functions of tinymlaas/updater.h on tinymlaas_esp_agent, except start
 * and tick. */
void tinymlaas_esp_lock(void);
void tinymlaas_esp_unlock(void);

#ifdef __cplusplus
}
#endif

#endif
