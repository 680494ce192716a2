/* The agent's port to ESP-IDF: locks, clocks, resets, RTC memory and cryptography. */
#include <stdio.h>
#include <time.h>

#include "esp_parts.h"

#include "esp_app_desc.h"
#include "esp_heap_caps.h"
#include "esp_random.h"
#include "esp_rom_sys.h"
#include "esp_system.h"
#include "esp_timer.h"
#include "freertos/FreeRTOS.h"

#if ESP_IDF_VERSION_MAJOR >= 6 /* Mbed TLS 4 has only this interface */
#define TINYMLAAS_PSA
#else
#define TINYMLAAS_MBEDTLS
#endif
#include "firmware_crypto.h"
#include "keys.h"

static RETAINED struct tinymlaas_retained retained;
static RETAINED struct tinymlaas_retained_comparison retained_comparison;
static RETAINED struct tinymlaas_retained_reports retained_reports;
static RETAINED struct tinymlaas_retained_state retained_state;

static portMUX_TYPE spinlock = portMUX_INITIALIZER_UNLOCKED;

static void lock(void *context)
{
    (void)context;
    portENTER_CRITICAL(&spinlock);
}

static void unlock(void *context)
{
    (void)context;
    portEXIT_CRITICAL(&spinlock);
}

#ifdef CONFIG_IDF_TARGET_LINUX
static uint64_t esp_rtc_get_time_us(void)
{
    struct timespec now;

    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000 + (uint64_t)now.tv_nsec / 1000;
}
#else
uint64_t esp_rtc_get_time_us(void); /* public, but before ESP-IDF 5.5 in another header for each chip */
#endif

/* The RTC's timer counts in deep sleep, and unlike time() it does not jump when SNTP sets the date. */
static uint32_t seconds(void *context)
{
    (void)context;
    return (uint32_t)(esp_rtc_get_time_us() / 1000000);
}

static uint32_t microseconds(void *context)
{
    (void)context;
    return (uint32_t)esp_timer_get_time();
}

static uint32_t random_number(void *context)
{
    (void)context;
    return esp_random();
}

static bool crashed(void *context)
{
    (void)context;
    switch (esp_reset_reason()) {
    case ESP_RST_WDT:
#ifdef CONFIG_IDF_TARGET_ESP32
        /* This chip's RTC watchdog resets even the RTC after a power-on of revision 0, and whenever the flash
         * starts slowly (espressif/esp-idf#494). The other three causes of ESP_RST_WDT are real bites. */
        return esp_rom_get_reset_reason(0) != RESET_REASON_SYS_RTC_WDT;
#endif
    case ESP_RST_PANIC:
    case ESP_RST_INT_WDT:
    case ESP_RST_TASK_WDT:
#if ESP_IDF_VERSION >= ESP_IDF_VERSION_VAL(5, 3, 0)
    case ESP_RST_CPU_LOCKUP:
#endif
        return true;
    default:
        return false;
    }
}

static bool woke(void *context)
{
    (void)context;
    return esp_reset_reason() == ESP_RST_DEEPSLEEP;
}

#ifdef TINYMLAAS_ALLOCATED_ARENA
static uint8_t *allocate_in_psram(void *context, uint32_t bytes)
{
    uint8_t *arena = heap_caps_aligned_alloc(TINYMLAAS_ESP_ARENA_ALIGNMENT, bytes, MALLOC_CAP_SPIRAM);

    (void)context;
    if (arena == NULL) {
        ESP_LOGE(TAG, "no %u bytes of PSRAM for the arena: set CONFIG_SPIRAM, or Tools > PSRAM", (unsigned)bytes);
    }
    return arena;
}
#endif

void tinymlaas_esp_fill_port(struct tinymlaas_port *port)
{
    static char system[48];
    const struct tinymlaas_image *linked = TINYMLAAS_CODE.linked;

    snprintf(system, sizeof system, "ESP-IDF %.31s", esp_app_get_description()->idf_ver);
    *port = (struct tinymlaas_port){
        .code = &TINYMLAAS_CODE,
        .arena_bytes = TINYMLAAS_ESP_ARENA_BYTES,
#ifdef TINYMLAAS_ALLOCATED_ARENA
        .allocate = allocate_in_psram,
#endif
        .core = linked->core,
        .fpu = linked->fpu,
        .model = CONFIG_IDF_TARGET,
        .system = system,
        .firmware = esp_app_get_description()->version,
        .hash = tinymlaas_hash,
        .keys = TINYMLAAS_KEYS,
        .verify_with = tinymlaas_verify,
        .lock = lock,
        .unlock = unlock,
        .seconds = seconds,
        .microseconds = microseconds,
        .random = random_number,
        .crashed = crashed,
        .woke = woke,
        .retained = &retained,
        .retained_comparison = &retained_comparison,
        .retained_reports = &retained_reports,
        .retained_state = &retained_state,
    };
}
