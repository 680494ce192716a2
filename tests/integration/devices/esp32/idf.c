/* Stands in for ESP-IDF 5.5.4 on one start of a chip. Flash and RTC memory are files in the working directory.
 *
 * - esp_partition/partition_target.c: bounds, whole sectors, and that only a partition with the flag is encrypted.
 * - "Flash Encryption" in the programming guide: the cache decrypts all flash, and encrypted writes take blocks of 16.
 * - spi_flash/esp_flash_api.c: a write or an erase ends with the cache in order.
 * - esp_partition/partition_linux.c: a write can only clear bits, and a loss of power leaves a part of it done.
 * - esp-mqtt's mqtt_client.c, deliver_publish: a message comes in parts of the buffer's size; the first has the topic.
 *
 * The environment sets the scene: PARTITION_BYTES, ENCRYPTION, FLAG, RESET_REASON, ROM_REASON, SECONDS, CUT_AT,
 * NO_PSRAM, NVS_name, NVS_key. */
#include <assert.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

#include "idf.h"

enum { SECTOR_BYTES = 4096, MQTT_BUFFER_BYTES = 1024 };

extern uint8_t __start_rtc[], __stop_rtc[];
int critical_depth;

static esp_partition_t partition;
static uint8_t *flash, *cache;
static uint64_t milliseconds, wakes_at;
static ucontext_t application, task;
static bool is_in_task;
static esp_event_handler_t mqtt_handler;
static SemaphoreHandle_t mutex;

static long setting(const char *name)
{
    return getenv(name) != NULL ? atol(getenv(name)) : 0;
}

static uint8_t key_stream(size_t offset)
{
    return setting("ENCRYPTION") ? (uint8_t)(((offset + 1) * 0x9e3779b97f4a7c15u) >> 56) : 0;
}

static void refresh_cache(size_t offset, size_t size)
{
    mprotect(cache, partition.size, PROT_READ | PROT_WRITE);
    for (size_t i = offset; i < offset + size; i++) {
        cache[i] = flash[i] ^ key_stream(i);
    }
    mprotect(cache, partition.size, PROT_READ); /* nor can a data mapping be executed */
}

void power_on(void)
{
    int rtc = open("rtc", O_RDONLY);

    partition = (esp_partition_t){(uint32_t)setting("PARTITION_BYTES"), setting("ENCRYPTION") && setting("FLAG")};
    milliseconds = 1000 * (uint64_t)setting("SECONDS");
    memset(__start_rtc, 0xa5, (size_t)(__stop_rtc - __start_rtc));
    if (esp_reset_reason() != ESP_RST_POWERON) {
        assert(read(rtc, __start_rtc, (size_t)(__stop_rtc - __start_rtc)) > 0);
    }
    if (partition.size != 0) {
        flash = mmap(NULL, partition.size, PROT_READ | PROT_WRITE, MAP_SHARED, open("flash", O_RDWR), 0);
        cache = mmap((void *)0x3c000000, partition.size, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        refresh_cache(0, partition.size);
    }
}

void reset(void)
{
    assert(write(open("rtc", O_WRONLY | O_CREAT, 0600), __start_rtc, (size_t)(__stop_rtc - __start_rtc)) > 0);
    exit(0);
}

const esp_partition_t *esp_partition_find_first(int type, int subtype, const char *label)
{
    return partition.size != 0 && strcmp(label, "tinymlaas") == 0 ? &partition : NULL;
}

esp_err_t esp_partition_mmap(const esp_partition_t *given, size_t offset, size_t size, int kind, const void **mapped,
                             esp_partition_mmap_handle_t *handle)
{
#ifdef CONFIG_SPIRAM_RODATA
    abort(); /* it would be unreadable whenever any task writes to flash */
#endif
    assert(offset + size <= given->size && kind == ESP_PARTITION_MMAP_DATA);
    *mapped = cache + offset;
    return ESP_OK;
}

esp_err_t esp_partition_read_raw(const esp_partition_t *given, size_t offset, void *to, size_t size)
{
    assert(offset + size <= given->size && critical_depth == 0);
    memcpy(to, flash + offset, size);
    return ESP_OK;
}

esp_err_t esp_partition_read(const esp_partition_t *given, size_t offset, void *to, size_t size)
{
    assert(offset + size <= given->size && critical_depth == 0);
    memcpy(to, (given->encrypted ? cache : flash) + offset, size);
    return ESP_OK;
}

/* Erases without `from`. */
static esp_err_t change_flash(size_t offset, const uint8_t *from, size_t size)
{
    static long changes;
    bool is_cut = ++changes == setting("CUT_AT");

    assert(offset + size <= partition.size && critical_depth == 0);
    printf("%s %zu\n", from != NULL ? "write" : "erase", offset);
    for (size_t i = 0; i < (is_cut ? size / 2 : size); i++) {
        uint8_t *at = flash + offset + i;

        assert(from == NULL || *at == 0xff);
        *at = from == NULL ? 0xff : from[i] ^ (partition.encrypted ? key_stream(offset + i) : 0);
    }
    if (is_cut) {
        puts("cut");
        exit(0);
    }
    refresh_cache(offset, size);
    return ESP_OK;
}

esp_err_t esp_partition_write(const esp_partition_t *given, size_t offset, const void *from, size_t size)
{
    return given->encrypted && (offset | size) % 16 != 0 ? ESP_ERR_INVALID_ARG : change_flash(offset, from, size);
}

esp_err_t esp_partition_erase_range(const esp_partition_t *given, size_t offset, size_t size)
{
    return (offset | size) % SECTOR_BYTES != 0 ? ESP_ERR_INVALID_ARG : change_flash(offset, NULL, size);
}

esp_err_t nvs_open(const char *name, int mode, nvs_handle_t *handle)
{
    *handle = 1;
    return strcmp(name, "tinymlaas") == 0 && getenv("NVS_key") != NULL ? ESP_OK : ESP_ERR_NVS_NOT_FOUND;
}

esp_err_t nvs_get_str(nvs_handle_t handle, const char *key, char *value, size_t *length)
{
    const char *stored = getenv(strcmp(key, "key") == 0 ? "NVS_key" : "NVS_name");

    if (stored == NULL || strlen(stored) >= *length) {
        return stored == NULL ? ESP_ERR_NVS_NOT_FOUND : ESP_ERR_NVS_INVALID_LENGTH;
    }
    strcpy(value, stored);
    return ESP_OK;
}

/* The one task runs whenever the application waits, and only the application makes time pass. */
static void run_task(void)
{
    is_in_task = true;
    swapcontext(&application, &task);
    is_in_task = false;
}

void xTaskCreateStatic(void (*run)(void *), const char *name, uint32_t bytes, void *argument, int priority,
                       StackType_t *stack, StaticTask_t *buffer)
{
    static char host_stack[1 << 18];

    getcontext(&task);
    task.uc_stack = (stack_t){.ss_sp = host_stack, .ss_size = sizeof host_stack};
    makecontext(&task, (void (*)(void))run, 0);
}

int xSemaphoreTake(SemaphoreHandle_t semaphore, uint32_t ticks)
{
    assert(critical_depth == 0);
    if (is_in_task) {
        for (wakes_at = milliseconds + ticks; *semaphore == 0 && milliseconds < wakes_at;) {
            swapcontext(&task, &application);
        }
    } else if (*semaphore == 0) {
        run_task();
        assert(*semaphore != 0); /* a deadlock */
    }
    return *semaphore != 0 ? (*semaphore)-- : 0;
}

void pass_seconds(uint32_t seconds)
{
    for (run_task(); seconds > 0; seconds--) {
        milliseconds += 1000;
        run_task();
    }
}

void deliver_message(char *topic, char *data, int length)
{
    esp_mqtt_event_t event = {.topic = topic, .topic_len = (int)strlen(topic), .total_data_len = length};
    int room = MQTT_BUFFER_BYTES - event.topic_len - 7;

    do {
        event.data = data + event.current_data_offset;
        event.data_len = length - event.current_data_offset < room ? length - event.current_data_offset : room;
        mqtt_handler(NULL, "MQTT_EVENTS", MQTT_EVENT_DATA, &event);
        event.current_data_offset += event.data_len;
        event.topic = NULL;
        event.topic_len = 0;
        room = MQTT_BUFFER_BYTES;
    } while (event.current_data_offset < length);
}

int esp_mqtt_client_publish(esp_mqtt_client_handle_t client, const char *topic, const char *data, int length, int qos,
                            int retain)
{
    assert(*mutex != 0); /* the client's task may hold its own lock, and wait for this one */
    printf("publish %s ", topic);
    for (int i = 0; i < length; i++) {
        printf("%02x", (uint8_t)data[i]);
    }
    return puts("") < 0;
}

esp_err_t esp_mqtt_client_register_event(esp_mqtt_client_handle_t client, int event, esp_event_handler_t handler, void *argument)
{
    mqtt_handler = handler;
    return ESP_OK;
}

const esp_app_desc_t *esp_app_get_description(void)
{
    static const esp_app_desc_t description = {"1.4.0", "v5.5.4"};

    return &description;
}

void *heap_caps_aligned_alloc(size_t alignment, size_t size, uint32_t capabilities)
{
    printf("allocate %zu\n", size);
    if (setting("NO_PSRAM")) {
        return NULL;
    }
    return mmap((void *)0x3d000000, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
}

int esp_mqtt_client_subscribe(esp_mqtt_client_handle_t client, const char *topic, int qos) { return printf("subscribe %s\n", topic); }
void raise_mqtt_event(int32_t id) { mqtt_handler(NULL, "MQTT_EVENTS", id, NULL); }
SemaphoreHandle_t xSemaphoreCreateMutexStatic(StaticSemaphore_t *buffer) { *buffer = 1; return mutex = buffer; }
SemaphoreHandle_t xSemaphoreCreateBinaryStatic(StaticSemaphore_t *buffer) { *buffer = 0; return buffer; }
int xSemaphoreGive(SemaphoreHandle_t semaphore) { return *semaphore = 1; }
void nvs_close(nvs_handle_t handle) {}
const char *esp_err_to_name(esp_err_t error) { return "ESP_ERR"; }
esp_reset_reason_t esp_reset_reason(void) { return (esp_reset_reason_t)setting("RESET_REASON"); }
soc_reset_reason_t esp_rom_get_reset_reason(int cpu) { return (soc_reset_reason_t)setting("ROM_REASON"); }
int64_t esp_timer_get_time(void) { return (int64_t)(milliseconds - 1000 * (uint64_t)setting("SECONDS")) * 1000; }
uint64_t esp_rtc_get_time_us(void) { return milliseconds * 1000; }
uint32_t esp_random(void) { return (uint32_t)getpid(); }
