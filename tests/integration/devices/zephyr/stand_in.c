/* Runs the Zephyr module on a stand-in for the kernel, the flash and the LwM2M engine's registry.
 *
 * Usage: device FLASH_FILE [own-object-9] [no-download-buffer] [downloading-firmware] [crashed]
 * Each line of input is "COMMAND OBJECT RESOURCE OFFSET LAST HEX", and is answered with "ERRNO NEWS HEX". */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

#include <tinymlaas/zephyr.h>

extern int (*const stand_in_init)(void);
TINYMLAAS_INFERENCE_DEFINE(inference);

static char **options;
static uint8_t *memory;
static atomic_int news;
static pthread_mutex_t registry = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP, spinning = PTHREAD_MUTEX_INITIALIZER;
static struct lwm2m_engine_obj *objects[2];
static struct lwm2m_engine_obj_inst *instances[2];
static struct requesting_object download;

static bool has_option(const char *name)
{
    for (char **option = options; *option != NULL; option++) {
        if (strcmp(*option, name) == 0) {
            return true;
        }
    }
    return false;
}

/* RAM that is not initialised survives sys_reboot, in a file beside the flash. */
extern char __start_noinit[], __stop_noinit[];
static char noinit_file[4096];

void sys_reboot(int kind)
{
    fwrite(__start_noinit, 1, __stop_noinit - __start_noinit, fopen(noinit_file, "wb"));
    puts("rebooted");
    exit(0);
}

static void restore_noinit(const char *flash_file)
{
    FILE *file;

    snprintf(noinit_file, sizeof noinit_file, "%s.noinit", flash_file);
    if ((file = fopen(noinit_file, "rb")) != NULL && fread(__start_noinit, 1, __stop_noinit - __start_noinit, file)) {
        remove(noinit_file);
    }
}

static bool has_watchdog_bitten(void *context) { return false; }

void tinymlaas_zephyr_configure(struct tinymlaas_port *port)
{
    port->endpoint = "pump";
    port->crashed = has_option("crashed") ? has_watchdog_bitten : NULL;
}

static void (*thread_entry)(void *, void *, void *);

static void *run_thread(void *unused)
{
    thread_entry(NULL, NULL, NULL);
    return unused;
}

void k_thread_create(struct k_thread *thread, char *stack, size_t bytes, void (*entry)(void *, void *, void *),
                     void *first, void *second, void *third, int priority, int flags, int delay)
{
    pthread_t made;

    thread_entry = entry;
    pthread_create(&made, NULL, run_thread, NULL);
}

int k_sem_take(struct k_sem *semaphore, int seconds)
{
    struct timespec until;

    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_nsec += seconds * 20000000L;
    until.tv_sec += until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;
    return sem_timedwait(&semaphore->real, &until);
}

void k_sem_give(struct k_sem *semaphore) { sem_post(&semaphore->real); }
k_spinlock_key_t k_spin_lock(struct k_spinlock *lock) { return pthread_mutex_lock(&spinning); }
void k_spin_unlock(struct k_spinlock *lock, k_spinlock_key_t key) { pthread_mutex_unlock(&spinning); }

int flash_area_open(int id, const struct flash_area **area)
{
    static const struct flash_area areas[] = {{tinymlaas_slots_AT, tinymlaas_slots_BYTES},
                                              {tinymlaas_journal_AT, tinymlaas_journal_BYTES}};

    *area = &areas[id];
    return 0;
}

int flash_area_flatten(const struct flash_area *area, off_t offset, size_t bytes)
{
    if (offset < 0 || offset + bytes > area->fa_size || (offset | bytes) % 4096 != 0) {
        return -EINVAL;
    }
    memset(memory + area->fa_off + offset, 0xff, bytes);
    return 0;
}

int flash_area_write(const struct flash_area *area, off_t offset, const void *data, size_t bytes)
{
    if (offset < 0 || offset + bytes > area->fa_size || (offset | bytes) % 4 != 0) {
        return -EINVAL;
    }
    for (size_t i = 0; i < bytes; i++) {
        memory[area->fa_off + offset + i] &= ((const uint8_t *)data)[i];
    }
    return 0;
}

int flash_get_page_info_by_offs(const void *device, off_t offset, struct flash_pages_info *page)
{
    *page = (struct flash_pages_info){offset / 4096 * 4096, 4096};
    return 0;
}

void *flash_simulator_get_memory(const void *device, size_t *bytes) { return memory; }

void lwm2m_registry_lock(void) { pthread_mutex_lock(&registry); }
void lwm2m_registry_unlock(void) { pthread_mutex_unlock(&registry); }
void lwm2m_rd_client_update(void) { news = 1; }
void lwm2m_register_obj(struct lwm2m_engine_obj *object) { objects[objects[0] != NULL] = object; }
uint8_t lwm2m_firmware_get_update_state(void) { return has_option("downloading-firmware"); }

int lwm2m_create_obj_inst(uint16_t object, uint16_t instance, struct lwm2m_engine_obj_inst **made)
{
    int index = objects[0]->obj_id != object;

    *made = instances[index] = objects[index]->create_cb(instance);
    return 0;
}

struct lwm2m_engine_obj *get_engine_obj(int id)
{
    static struct lwm2m_engine_obj own;

    return id == 9 && has_option("own-object-9") ? &own : NULL;
}

int lwm2m_get_resource(const int *path, struct lwm2m_engine_res **resource)
{
    static struct lwm2m_engine_res_inst buffer;
    static struct lwm2m_engine_res package = {.res_instances = &buffer};

    buffer.max_data_len = has_option("no-download-buffer") ? 0 : 64;
    *resource = &package;
    return 0;
}

int lwm2m_pull_context_start_transfer(char *uri, struct requesting_object request, int timeout)
{
    download = request;
    return 0;
}

struct request {
    char command[16];
    unsigned object, resource, offset, last;
    uint8_t data[2048];
    size_t bytes;
};

/* lwm2m_write_handler_opaque hands a block over in parts of the size of the resource's buffer. */
static int write_parts(const struct lwm2m_engine_res *resource, const struct request *request)
{
    const struct lwm2m_engine_res_inst *buffer = resource->res_instances;
    int error = 0;

    for (size_t at = 0, part; error == 0 && at < request->bytes; at += part) {
        part = request->bytes - at < buffer->max_data_len ? request->bytes - at : buffer->max_data_len;
        memcpy(buffer->data_ptr, request->data + at, part);
        error = resource->post_write_cb(0, resource->res_id, 0, buffer->data_ptr, part,
                                        request->last && at + part == request->bytes, 0, request->offset + at);
    }
    return error;
}

/* Reads as lwm2m_read_resource_data does, with numbers as TLV has them. */
static size_t read_value(const struct lwm2m_engine_res *resource, uint8_t type, uint8_t *to)
{
    size_t bytes = 0;
    const void *value = resource->read_cb(0, resource->res_id, 0, &bytes);

    if (type == LWM2M_RES_TYPE_U32) {
        uint64_t number = __builtin_bswap64(*(const uint32_t *)value);
        memcpy(to, &number, sizeof number);
        return sizeof number;
    }
    if (type == LWM2M_RES_TYPE_STRING && bytes > 0) {
        bytes--;
    }
    memcpy(to, bytes > 0 ? value : "", bytes);
    return bytes;
}

/* Does a request to an object, and leaves the answer in its data. "list" answers numbers and permissions. */
static int serve(struct request *request)
{
    int index = objects[0]->obj_id != request->object, error = -ENOENT;
    size_t answered = 0;

    for (int i = 0; objects[index]->obj_id == request->object && i < instances[index]->resource_count; i++) {
        const struct lwm2m_engine_res *resource = &instances[index]->resources[i];
        const struct lwm2m_engine_obj_field *field = &objects[index]->fields[i];

        if (strcmp(request->command, "list") == 0) {
            request->data[answered++] = (uint8_t)field->res_id;
            request->data[answered++] = field->permissions;
            error = 0;
        } else if (resource->res_id != request->resource) {
            continue;
        } else if (strcmp(request->command, "read") == 0 && field->permissions == LWM2M_PERM_R) {
            answered = read_value(resource, field->data_type, request->data);
            error = 0;
        } else if (strcmp(request->command, "write") == 0 && field->permissions == LWM2M_PERM_W) {
            error = write_parts(resource, request);
        } else if (strcmp(request->command, "execute") == 0 && resource->execute_cb != NULL) {
            error = resource->execute_cb(0, request->data, request->bytes);
        }
    }
    request->bytes = answered;
    return error;
}

/* Runs the model on the request's data, and leaves the first byte of its output there. */
static int infer(struct request *request)
{
    int error = -ENOENT;

    if (tinymlaas_begin(&inference)) {
        memcpy(tinymlaas_input(&inference, 0), request->data, request->bytes);
        error = -tinymlaas_run(&inference);
        request->data[0] = *(const uint8_t *)tinymlaas_output(&inference, 0);
        request->bytes = 1;
        tinymlaas_end(&inference);
    }
    return error;
}

#ifndef CONFIG_TINYMLAAS_LWM2M

void tinymlaas_zephyr_on_news(void) { news = 1; }

/* What an application with its own transport does: "write" takes a piece, and "report" a key. */
static int use_updater(struct request *request)
{
    struct tinymlaas_agent *agent = &tinymlaas_zephyr_agent;
    uint8_t key[16];
    int result = 0;

    tinymlaas_zephyr_lock();
    if (strcmp(request->command, "report") == 0) {
        memcpy(key, request->data, sizeof key);
        request->bytes = tinymlaas_updater_report(agent, key, sizeof key, request->data, TINYMLAAS_REPORT_BYTES);
    } else {
        result = tinymlaas_updater_write(agent, request->offset, request->data, request->bytes, request->last);
        result = result == 0 && request->last ? tinymlaas_updater_activate(agent, false) : result;
    }
    tinymlaas_zephyr_unlock();
    return -result;
}

#endif

static int obey(struct request *request)
{
    int error = 0;

    if (strcmp(request->command, "infer") == 0) {
        error = infer(request);
    } else if (strcmp(request->command, "fetched") == 0) {
        error = download.write_cb(0, 0, 0, request->data, request->bytes, request->last, 0, request->offset);
    } else if (strcmp(request->command, "end-fetch") == 0) {
        download.result_cb(0, -(int)request->offset);
    } else if (strcmp(request->command, "fault") == 0) {
        k_sys_fatal_error_handler(0, NULL);
#ifndef CONFIG_TINYMLAAS_LWM2M
    } else if (strcmp(request->command, "report") == 0 || strcmp(request->command, "write") == 0) {
        error = use_updater(request);
#endif
    } else {
        lwm2m_registry_lock();
        error = serve(request);
        lwm2m_registry_unlock();
    }
    return error;
}

int main(int count, char **arguments)
{
    static char line[8192];
    static struct request request;

    options = arguments;
    /* Not executable, as in drivers/flash/flash_simulator_native.c. */
    memory = mmap(NULL, flash_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, open(arguments[1], O_RDWR), 0);
    restore_noinit(arguments[1]);
    stand_in_init();
    while (fgets(line, sizeof line, stdin) != NULL) {
        int at, error;

        sscanf(line, "%15s %u %u %u %u %n", request.command, &request.object, &request.resource, &request.offset,
               &request.last, &at);
        for (request.bytes = 0; sscanf(line + at, "%2hhx", &request.data[request.bytes]) == 1; at += 2) {
            request.bytes++;
        }
        error = obey(&request);
        printf("%d %d ", -error, strcmp(request.command, "infer") == 0 ? atomic_exchange(&news, 0) : 0);
        for (size_t i = 0; i < request.bytes; i++) {
            printf("%02x", request.data[i]);
        }
        putchar('\n');
        fflush(stdout);
    }
    return 0;
}
