/* The part of Zephyr 4.1 that the module uses, for gcc on this machine. The tests make every Zephyr header lead here.
 * Names and meanings follow include/zephyr/ and subsys/net/lib/lwm2m/lwm2m_object.h. */
#ifndef STAND_IN_H
#define STAND_IN_H

#include <pthread.h>
#include <semaphore.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/types.h>

#define CONFIG_BOARD "native_sim"
#define CONFIG_NATIVE_LIBRARY 1
#define CONFIG_PREEMPT_ENABLED 1
#define CONFIG_LWM2M_FIRMWARE_UPDATE_PULL_SUPPORT 1
#define CONFIG_TINYMLAAS_ARENA_SIZE 16384
#define CONFIG_TINYMLAAS_COMPARED_INFERENCES 1024
#define CONFIG_TINYMLAAS_INTERFACE ""
#define CONFIG_TINYMLAAS_STACK_SIZE 1
#define CONFIG_TINYMLAAS_TRIAL_INFERENCES 3
#define KERNEL_VERSION_STRING "4.1.99"

#define BUILD_ASSERT(condition, ...) _Static_assert(condition, "" __VA_ARGS__)
#define ARRAY_SIZE(array) (sizeof(array) / sizeof *(array))
#define ARG_UNUSED(name) (void)(name)
#define __aligned(bytes) __attribute__((aligned(bytes)))
#define __weak __attribute__((weak))
#define __noinit __attribute__((section("noinit")))

#define LOG_MODULE_REGISTER(...)
#define LOG_MODULE_DECLARE(...)
#define LOG_PANIC()
#define LOG_ERR(...) (fprintf(stderr, __VA_ARGS__), fputc('\n', stderr))
#define LOG_WRN LOG_ERR
#define LOG_INF LOG_ERR

/* The kernel. A second of waiting takes 20 ms. */
struct k_sem { sem_t real; };
struct k_thread { int unused; };
struct k_spinlock { int unused; };
struct arch_esf;
typedef int k_spinlock_key_t;
#define K_SEM_DEFINE(name, count, limit) struct k_sem name /* glibc's sem_t starts as zeros */
#define K_MUTEX_DEFINE(name) pthread_mutex_t name = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP
#define k_mutex_lock(mutex, timeout) pthread_mutex_lock(mutex)
#define k_mutex_unlock pthread_mutex_unlock
#define k_cycle_get_32() 1
#define K_THREAD_STACK_DEFINE(name, bytes) char name[bytes]
#define K_THREAD_STACK_SIZEOF sizeof
#define K_PRIO_PREEMPT(level) 0
#define K_SECONDS(seconds) (seconds)
#define K_NO_WAIT 0
#define K_FOREVER 3000
#define SYS_INIT(function, level, priority) int (*const stand_in_init)(void) = function
#define SYS_REBOOT_COLD 1
#define k_thread_name_set(thread, name) 0
#define k_uptime_ticks() 0
#define k_uptime_seconds() 0
#define k_ticks_to_us_floor64(ticks) (ticks)
#define sys_rand32_get() ((uint32_t)random())
#define sys_cache_data_invd_range(at, bytes) 0
#define sys_cache_instr_invd_all() 0
#define sys_cache_data_flush_range(at, bytes) 0
#define k_fatal_halt(reason) (puts("halted"), exit(0))
void sys_reboot(int kind);
void k_thread_create(struct k_thread *thread, char *stack, size_t bytes, void (*entry)(void *, void *, void *),
                     void *first, void *second, void *third, int priority, int options, int delay);
int k_sem_take(struct k_sem *semaphore, int seconds);
void k_sem_give(struct k_sem *semaphore);
k_spinlock_key_t k_spin_lock(struct k_spinlock *lock);
void k_spin_unlock(struct k_spinlock *lock, k_spinlock_key_t key);
void k_sys_fatal_error_handler(unsigned int reason, const struct arch_esf *registers);

/* The devicetree: a node N is the macros N_AT, N_BYTES and N_id. The tests define the first two for the partitions,
 * and their kind. With IS_zephyr_mapped_partition, addresses are absolute, as in Zephyr 4.4's
 * include/zephyr/devicetree/mapped-partition.h. */
#define flash_AT 0x8000000
#define flash_BYTES 0x100000
#define tinymlaas_slots_id 0
#define tinymlaas_journal_id 1
#define slot1_partition_id 2
#define table_id 3
#define flash_id 4
#define JOIN(first, second) first##second
#define EXPAND(...) __VA_ARGS__
#define CHOOSE_0(if_1, otherwise) EXPAND otherwise
#define CHOOSE_1(if_1, otherwise) EXPAND if_1
#define COND_CODE_1(flag, if_1, otherwise) JOIN(CHOOSE_, flag)(if_1, otherwise)
#define DT_NODELABEL(label) label
#define DT_CHOSEN(name) flash
#define DT_PARENT(node) table
#define DT_GPARENT(node) flash
#define DT_REG_ADDR(node) (JOIN(node, _AT) + IS_zephyr_mapped_partition * (JOIN(node, _id) < table_id) * flash_AT)
#define DT_REG_SIZE(node) JOIN(node, _BYTES)
#define DT_FIXED_PARTITION_ID(node) JOIN(node, _id)
#define DT_SAME_NODE(first, second) (JOIN(first, _id) == JOIN(second, _id))
#define DT_NODE_FULL_NAME(node) #node
#define DT_NODE_HAS_COMPAT(node, compatible) IS_##compatible
#define DT_NODE_HAS_STATUS(node, status) 1
#define DT_PROP_OR(node, name, otherwise) 4096
#define DT_FOREACH_CHILD(table, action) action(tinymlaas_slots) action(tinymlaas_journal) action(slot1_partition)
#define DT_FOREACH_STATUS_OKAY(compatible, action) FOREACH_##compatible(action)
#if IS_fixed_partitions
#define FOREACH_fixed_partitions(action) action(table)
#else
#define FOREACH_fixed_partitions(action)
#endif
#if IS_zephyr_mapped_partition
#define FOREACH_zephyr_mapped_partition(action) DT_FOREACH_CHILD(table, action)
#else
#define FOREACH_zephyr_mapped_partition(action)
#endif

struct flash_area { off_t fa_off; size_t fa_size; };
struct flash_pages_info { off_t start_offset; size_t size; };
#define flash_area_get_device(area) NULL
#define flash_area_align(area) 4
int flash_area_open(int id, const struct flash_area **area);
int flash_area_flatten(const struct flash_area *area, off_t offset, size_t bytes);
int flash_area_write(const struct flash_area *area, off_t offset, const void *data, size_t bytes);
int flash_get_page_info_by_offs(const void *device, off_t offset, struct flash_pages_info *page);
void *flash_simulator_get_memory(const void *device, size_t *bytes);

/* The LwM2M engine. */
enum { LWM2M_PERM_R = 1, LWM2M_PERM_W = 6, LWM2M_PERM_X = 16 };
enum { LWM2M_RES_TYPE_NONE, LWM2M_RES_TYPE_OPAQUE, LWM2M_RES_TYPE_STRING, LWM2M_RES_TYPE_U32, LWM2M_RES_TYPE_BOOL = 10 };
enum { STATE_DOWNLOADING = 1, LWM2M_PACKAGE_URI_LEN = 128 };
typedef void *(*lwm2m_engine_get_data_cb_t)(uint16_t, uint16_t, uint16_t, size_t *);
typedef int (*lwm2m_engine_set_data_cb_t)(uint16_t, uint16_t, uint16_t, uint8_t *, uint16_t, bool, size_t, size_t);
typedef int (*lwm2m_engine_execute_cb_t)(uint16_t, uint8_t *, uint16_t);
typedef struct lwm2m_engine_obj_inst *(*lwm2m_engine_obj_create_cb_t)(uint16_t);
struct lwm2m_engine_obj_field { uint16_t res_id; uint8_t permissions, data_type; };
struct lwm2m_engine_res_inst { void *data_ptr; uint16_t max_data_len; };
struct lwm2m_engine_obj_inst { struct lwm2m_engine_res *resources; uint16_t resource_count; };
struct lwm2m_engine_res {
    lwm2m_engine_get_data_cb_t read_cb, pre_write_cb;
    lwm2m_engine_set_data_cb_t post_write_cb;
    lwm2m_engine_execute_cb_t execute_cb;
    struct lwm2m_engine_res_inst *res_instances;
    uint16_t res_id;
    uint8_t res_inst_count;
};
struct lwm2m_engine_obj {
    struct lwm2m_engine_obj_field *fields;
    lwm2m_engine_obj_create_cb_t create_cb;
    uint16_t obj_id, field_count, max_instance_count;
    uint8_t version_major, version_minor;
};
struct requesting_object {
    bool is_firmware_uri;
    void (*result_cb)(uint16_t instance, int error);
    lwm2m_engine_set_data_cb_t write_cb;
};
#define LWM2M_OBJ(...) ((int[]){__VA_ARGS__})[0]
#define lwm2m_notify_observer(object, instance, resource) 0
void lwm2m_registry_lock(void);
void lwm2m_registry_unlock(void);
void lwm2m_register_obj(struct lwm2m_engine_obj *object);
int lwm2m_create_obj_inst(uint16_t object, uint16_t instance, struct lwm2m_engine_obj_inst **made);
struct lwm2m_engine_obj *get_engine_obj(int id);
int lwm2m_get_resource(const int *path, struct lwm2m_engine_res **resource);
uint8_t lwm2m_firmware_get_update_state(void);
int lwm2m_pull_context_start_transfer(char *uri, struct requesting_object request, int timeout);
void lwm2m_rd_client_update(void);

#endif
