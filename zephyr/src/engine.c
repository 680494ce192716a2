/* Registers the agent's two objects with Zephyr's LwM2M engine, beside those of the application.
 *
 * Zephyr has no public interface for new objects: its own objects and its samples use these headers too. */
#include <errno.h>
#include <string.h>

#include <zephyr/logging/log.h>
#include <zephyr/net/lwm2m.h>

#include <lwm2m_engine.h>
#include <lwm2m_object.h>
#include <lwm2m_pull_context.h>

#include "parts.h"

LOG_MODULE_DECLARE(tinymlaas, CONFIG_TINYMLAAS_LOG_LEVEL);

/* Where the application has an object 9 of its own, ours takes this number, which the server looks for first. */
enum { MOVED_SOFTWARE_OBJECT = 26242 };
enum { SOFTWARE_RESOURCES = 13, MODULE_RESOURCES = 33 }; /* at most: 0 to 12, and 0 to 31 and the delta */
enum { PIECE_BYTES = 128 };

struct object {
    uint16_t number; /* as the agent knows it */
    struct lwm2m_engine_obj definition;
    struct lwm2m_engine_obj_inst instance;
    lwm2m_engine_get_data_cb_t read;
    lwm2m_engine_set_data_cb_t write;
    lwm2m_engine_obj_create_cb_t create;
};

static struct lwm2m_engine_obj_field fields[SOFTWARE_RESOURCES + MODULE_RESOURCES];
static struct lwm2m_engine_res resources[ARRAY_SIZE(fields)];
static struct lwm2m_engine_res_inst values[ARRAY_SIZE(fields)];

static uint8_t piece[PIECE_BYTES]; /* the engine hands a block over in parts of this size */
static char uri[LWM2M_PACKAGE_URI_LEN];

/* The engine's callbacks are not told their object, so each object has its own. */
#define DEFINE_OBJECT(name, id)                                                                                        \
    static struct object name;                                                                                         \
    static void *read_##name(uint16_t instance, uint16_t resource, uint16_t index, size_t *bytes)                      \
    {                                                                                                                  \
        return tinymlaas_resource_read(id, resource, bytes);                                                           \
    }                                                                                                                  \
    static int write_##name(uint16_t instance, uint16_t resource, uint16_t index, uint8_t *data, uint16_t bytes,       \
                            bool last, size_t total, size_t offset)                                                    \
    {                                                                                                                  \
        return tinymlaas_resource_write(id, resource, (uint32_t)offset, data, bytes, last);                            \
    }                                                                                                                  \
    static struct lwm2m_engine_obj_inst *create_##name(uint16_t instance)                                              \
    {                                                                                                                  \
        return instance == 0 ? fill_instance(&name) : NULL;                                                            \
    }                                                                                                                  \
    static struct object name = {.number = id, .read = read_##name, .write = write_##name, .create = create_##name}

/* Nor is an execution told its resource. */
#define FOR_EACH_EXECUTABLE(action)                                                                                    \
    action(9, 4) action(9, 6) action(9, 10) action(9, 11) action(26241, 20) action(26241, 21)
#define DEFINE_EXECUTE(object, resource)                                                                               \
    static int execute_##object##_##resource(uint16_t instance, uint8_t *arguments, uint16_t bytes)                    \
    {                                                                                                                  \
        int error = tinymlaas_resource_execute(object, resource, arguments, bytes);                                    \
                                                                                                                       \
        tinymlaas_supervisor_wake();                                                                                   \
        return error;                                                                                                  \
    }
#define LIST_EXECUTE(object, resource) {object, resource, execute_##object##_##resource},

FOR_EACH_EXECUTABLE(DEFINE_EXECUTE)

static lwm2m_engine_execute_cb_t execution_of(uint16_t object, uint16_t resource)
{
    static const struct {
        uint16_t object, resource;
        lwm2m_engine_execute_cb_t execute;
    } executions[] = {FOR_EACH_EXECUTABLE(LIST_EXECUTE)};

    for (size_t i = 0; i < ARRAY_SIZE(executions); i++) {
        if (executions[i].object == object && executions[i].resource == resource) {
            return executions[i].execute;
        }
    }
    return NULL;
}

#ifdef CONFIG_LWM2M_FIRMWARE_UPDATE_PULL_SUPPORT

/* The engine does not hold the registry's lock while it downloads. */
static int take_fetched(uint16_t instance, uint16_t resource, uint16_t index, uint8_t *data, uint16_t bytes, bool last,
                        size_t total, size_t offset)
{
    int error;

    lwm2m_registry_lock();
    error = tinymlaas_fetch_take((uint32_t)offset, data, bytes, last);
    lwm2m_registry_unlock();
    return error;
}

static void end_fetch(uint16_t instance, int error)
{
    if (error == -EALREADY) { /* the engine tells the running download that it has refused another */
        return;
    }
    lwm2m_registry_lock();
    tinymlaas_fetch_end(error);
    lwm2m_registry_unlock();
    tinymlaas_supervisor_wake();
}

/* The engine passes every download through the buffer of resource 5/0/0, and loops for ever if there is none. */
static bool has_download_buffer(void)
{
    struct lwm2m_engine_res *package;

    return lwm2m_get_resource(&LWM2M_OBJ(5, 0, 0), &package) == 0 &&
           (package->pre_write_cb != NULL || package->res_instances->max_data_len > 0);
}

static int fetch(void)
{
    struct requesting_object request = {.is_firmware_uri = true, .result_cb = end_fetch, .write_cb = take_fetched};
    int error;

    if (lwm2m_firmware_get_update_state() == STATE_DOWNLOADING) { /* a second download would end the firmware's */
        return -ECANCELED;
    }
    error = tinymlaas_fetch_begin();
    if (error != 0) {
        return error;
    }
    if (!has_download_buffer()) {
        LOG_ERR("to fetch models, give resource 5/0/0 a buffer with lwm2m_register_pre_write_callback()");
        tinymlaas_fetch_end(-ENOTSUP);
        return -EEXIST;
    }
    error = lwm2m_pull_context_start_transfer(uri, request, K_NO_WAIT);
    if (error != 0) {
        tinymlaas_fetch_end(error);
        return -ECANCELED;
    }
    return 0;
}

#else

static int fetch(void)
{
    return -ENOTSUP;
}

#endif

static int write_uri(uint16_t instance, uint16_t resource, uint16_t index, uint8_t *data, uint16_t bytes, bool last,
                     size_t total, size_t offset)
{
    return uri[0] == 0 ? 0 : fetch();
}

/* Describes one resource to the engine, at that place of the tables. */
static void add_resource(const struct object *object, size_t place, uint16_t id, enum tinymlaas_resource_kind kind)
{
    static const uint8_t TYPES[] = {
        [TINYMLAAS_READ_NUMBER] = LWM2M_RES_TYPE_U32,     [TINYMLAAS_READ_BOOLEAN] = LWM2M_RES_TYPE_BOOL,
        [TINYMLAAS_READ_STRING] = LWM2M_RES_TYPE_STRING,  [TINYMLAAS_READ_OPAQUE] = LWM2M_RES_TYPE_OPAQUE,
        [TINYMLAAS_WRITE_OPAQUE] = LWM2M_RES_TYPE_OPAQUE, [TINYMLAAS_WRITE_URI] = LWM2M_RES_TYPE_STRING,
        [TINYMLAAS_EXECUTE] = LWM2M_RES_TYPE_NONE,
    };
    struct lwm2m_engine_obj_field *field = &fields[place];
    struct lwm2m_engine_res *resource = &resources[place];
    struct lwm2m_engine_res_inst *value = &values[place];

    *field = (struct lwm2m_engine_obj_field){.res_id = id, .permissions = LWM2M_PERM_W, .data_type = TYPES[kind]};
    *resource = (struct lwm2m_engine_res){.res_id = id, .res_instances = value, .res_inst_count = 1};
    switch (kind) {
    case TINYMLAAS_EXECUTE:
        field->permissions = LWM2M_PERM_X;
        *resource = (struct lwm2m_engine_res){.res_id = id, .execute_cb = execution_of(object->number, id)};
        break;
    case TINYMLAAS_WRITE_OPAQUE:
        *value = (struct lwm2m_engine_res_inst){.data_ptr = piece, .max_data_len = sizeof piece};
        resource->post_write_cb = object->write;
        break;
    case TINYMLAAS_WRITE_URI:
        *value = (struct lwm2m_engine_res_inst){.data_ptr = uri, .max_data_len = sizeof uri};
        resource->post_write_cb = write_uri;
        break;
    default:
        field->permissions = LWM2M_PERM_R;
        resource->read_cb = object->read;
    }
}

/* Fills the instance's tables. The engine clears them when a server deletes the instance, which it may create again. */
static struct lwm2m_engine_obj_inst *fill_instance(struct object *object)
{
    size_t first = object->number == TINYMLAAS_SOFTWARE_OBJECT ? 0 : SOFTWARE_RESOURCES, count = 0;

    for (uint16_t id = 0; id <= TINYMLAAS_DELTA; id++) {
        enum tinymlaas_resource_kind kind = tinymlaas_resource_kind(object->number, id);

        if (kind != TINYMLAAS_ABSENT) {
            add_resource(object, first + count++, id, kind);
        }
    }
    object->definition.fields = &fields[first];
    object->instance.resources = &resources[first];
    object->definition.field_count = object->instance.resource_count = (uint16_t)count;
    return &object->instance;
}

DEFINE_OBJECT(software, TINYMLAAS_SOFTWARE_OBJECT);
DEFINE_OBJECT(module, TINYMLAAS_MODULE_OBJECT);

static bool add_object(struct object *object, uint16_t id, uint8_t minor_version)
{
    struct lwm2m_engine_obj_inst *instance;

    object->definition = (struct lwm2m_engine_obj){
        .obj_id = id,
        .version_major = 1,
        .version_minor = minor_version,
        .max_instance_count = 1,
        .create_cb = object->create,
    };
    lwm2m_register_obj(&object->definition);
    return lwm2m_create_obj_inst(id, 0, &instance) == 0;
}

bool tinymlaas_engine_register(void)
{
    bool taken = get_engine_obj(TINYMLAAS_SOFTWARE_OBJECT) != NULL;

    return add_object(&software, taken ? MOVED_SOFTWARE_OBJECT : TINYMLAAS_SOFTWARE_OBJECT, 0) &&
           add_object(&module, TINYMLAAS_MODULE_OBJECT, 1);
}

static void notify(const struct object *object)
{
    for (uint16_t i = 0; i < object->instance.resource_count; i++) {
        if (object->instance.resources[i].read_cb != NULL) {
            (void)lwm2m_notify_observer(object->definition.obj_id, 0, object->instance.resources[i].res_id);
        }
    }
}

void tinymlaas_engine_report(void)
{
    lwm2m_registry_lock();
    notify(&software);
    notify(&module);
    lwm2m_registry_unlock();
    lwm2m_rd_client_update(); /* without the lock: the client takes it while it holds its own */
}
