/* Stands in for the headers of ESP-IDF 5.5 that the component includes; idf.c names the sources. */
#ifndef IDF_H
#define IDF_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#define ESP_IDF_VERSION_MAJOR 5
#define ESP_IDF_VERSION_VAL(major, minor, patch) ((major) << 16 | (minor) << 8 | (patch))
#define ESP_IDF_VERSION ESP_IDF_VERSION_VAL(5, 5, 4)
#define CONFIG_IDF_TARGET "esp32s3"
#define CONFIG_SOC_RTC_FAST_MEM_SUPPORTED 1
#define RTC_NOINIT_ATTR __attribute__((section("rtc")))

typedef int esp_err_t;
enum { ESP_OK, ESP_ERR_NO_MEM = 0x101, ESP_ERR_INVALID_ARG, ESP_ERR_INVALID_STATE, ESP_ERR_INVALID_SIZE, ESP_ERR_NOT_FOUND };
enum { ESP_ERR_NVS_NOT_FOUND = 0x1102, ESP_ERR_NVS_INVALID_LENGTH = 0x110c };
const char *esp_err_to_name(esp_err_t error);

#define ESP_LOGE(tag, format, ...) printf("error " format "\n", ##__VA_ARGS__)
#define ESP_LOGW(tag, format, ...) printf("warning " format "\n", ##__VA_ARGS__)
#define ESP_LOGI(tag, format, ...) printf("info " format "\n", ##__VA_ARGS__)

typedef enum {
    ESP_RST_UNKNOWN, ESP_RST_POWERON, ESP_RST_EXT, ESP_RST_SW, ESP_RST_PANIC, ESP_RST_INT_WDT, ESP_RST_TASK_WDT,
    ESP_RST_WDT, ESP_RST_DEEPSLEEP, ESP_RST_BROWNOUT, ESP_RST_CPU_LOCKUP = 15
} esp_reset_reason_t;
esp_reset_reason_t esp_reset_reason(void);
typedef enum { RESET_REASON_SYS_RTC_WDT = 0x10 } soc_reset_reason_t; /* soc/esp32/include/soc/reset_reasons.h */
soc_reset_reason_t esp_rom_get_reset_reason(int cpu);
int64_t esp_timer_get_time(void);
uint32_t esp_random(void);
typedef struct { char version[32], idf_ver[32]; } esp_app_desc_t;
const esp_app_desc_t *esp_app_get_description(void);
enum { MALLOC_CAP_SPIRAM = 1 << 10 };
void *heap_caps_aligned_alloc(size_t alignment, size_t size, uint32_t capabilities);

typedef struct { uint32_t size; bool encrypted; } esp_partition_t;
typedef uint32_t esp_partition_mmap_handle_t;
enum { ESP_PARTITION_MMAP_DATA, ESP_PARTITION_TYPE_ANY = 0xff, ESP_PARTITION_SUBTYPE_ANY = 0xff };
const esp_partition_t *esp_partition_find_first(int type, int subtype, const char *label);
esp_err_t esp_partition_mmap(const esp_partition_t *, size_t, size_t, int, const void **, esp_partition_mmap_handle_t *);
esp_err_t esp_partition_read(const esp_partition_t *, size_t offset, void *to, size_t size);
esp_err_t esp_partition_read_raw(const esp_partition_t *, size_t offset, void *to, size_t size);
esp_err_t esp_partition_write(const esp_partition_t *, size_t offset, const void *from, size_t size);
esp_err_t esp_partition_erase_range(const esp_partition_t *, size_t offset, size_t size);

typedef uint32_t nvs_handle_t;
enum { NVS_READONLY };
esp_err_t nvs_open(const char *name, int mode, nvs_handle_t *handle);
esp_err_t nvs_get_str(nvs_handle_t handle, const char *key, char *value, size_t *length);
void nvs_close(nvs_handle_t handle);

typedef uint8_t StackType_t;
typedef int StaticTask_t, StaticSemaphore_t, *SemaphoreHandle_t, portMUX_TYPE;
#define portMUX_INITIALIZER_UNLOCKED 0
#define portENTER_CRITICAL(lock) (++*(lock), ++critical_depth)
#define portEXIT_CRITICAL(lock) (--*(lock), --critical_depth)
#define portMAX_DELAY UINT32_MAX
#define pdMS_TO_TICKS(milliseconds) (milliseconds)
#define pdTRUE 1
extern int critical_depth;
SemaphoreHandle_t xSemaphoreCreateMutexStatic(StaticSemaphore_t *buffer);
SemaphoreHandle_t xSemaphoreCreateBinaryStatic(StaticSemaphore_t *buffer);
int xSemaphoreTake(SemaphoreHandle_t semaphore, uint32_t ticks);
int xSemaphoreGive(SemaphoreHandle_t semaphore);
void xTaskCreateStatic(void (*run)(void *), const char *, uint32_t, void *, int, StackType_t *, StaticTask_t *);

typedef const char *esp_event_base_t;
typedef struct client *esp_mqtt_client_handle_t;
typedef void (*esp_event_handler_t)(void *, esp_event_base_t, int32_t, void *);
typedef struct { char *data, *topic; int data_len, total_data_len, current_data_offset, topic_len; } esp_mqtt_event_t;
enum { MQTT_EVENT_ANY = -1, MQTT_EVENT_CONNECTED = 1, MQTT_EVENT_DISCONNECTED, MQTT_EVENT_DATA = 6 };
esp_err_t esp_mqtt_client_register_event(esp_mqtt_client_handle_t, int event, esp_event_handler_t, void *argument);
int esp_mqtt_client_subscribe(esp_mqtt_client_handle_t, const char *topic, int qos);
int esp_mqtt_client_publish(esp_mqtt_client_handle_t, const char *topic, const char *data, int length, int qos, int retain);

/* For firmware.c. */
void power_on(void);
void reset(void);
void pass_seconds(uint32_t seconds);
void raise_mqtt_event(int32_t id);
void deliver_message(char *topic, char *data, int length);

#endif
