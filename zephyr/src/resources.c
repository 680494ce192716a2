/* Offers the resources of the agent's objects.h in the terms of Zephyr's LwM2M engine.
 *
 * This is apart from engine.c because the agent's CoAP header and Zephyr's declare the same names. */
#include <errno.h>

#include "parts.h"

/* The agent's own LwM2M client is not built, so this file defines the parts that both need; see agent_part.h. */
#define TINYMLAAS_DEFINE_PARTS
#include "resume.c"
#include "objects.c"

#define AGENT (&tinymlaas_zephyr_agent)

BUILD_ASSERT((int)TINYMLAAS_SOFTWARE_OBJECT == SOFTWARE && (int)TINYMLAAS_MODULE_OBJECT == MODULE);

/* Returns the error that the engine answers with this code (handle_request in Zephyr's lwm2m_message_handling.c). */
static int error_for(uint8_t code)
{
    switch (code) {
    case COAP_CHANGED:
    case COAP_CONTINUE:
        return 0;
    case COAP_BAD_REQUEST:
        return -EEXIST;
    case COAP_NOT_ALLOWED:
        return -EPERM;
    case COAP_INCOMPLETE:
        return -EFAULT;
    case COAP_TOO_LARGE:
        return -EFBIG;
    case COAP_UNAVAILABLE: /* the engine cannot answer 5.03, so the server also takes 4.06 for "try again" */
        return -ECANCELED;
    default:
        return -EIO;
    }
}

static struct value *value_of(uint16_t object, uint16_t resource)
{
    static struct value value;

    memset(&value, 0, sizeof value);
    if (object == MODULE) {
        read_module_resource(AGENT, resource, &value);
    } else {
        read_software_resource(AGENT, resource, &value);
    }
    return &value;
}

static bool is_boolean(uint16_t object, uint16_t resource)
{
    return object == SOFTWARE && resource == 12;
}

enum tinymlaas_resource_kind tinymlaas_resource_kind(uint16_t object, uint16_t resource)
{
    uint32_t bit = resource < 32 ? 1u << resource : 0;
    bool module = object == MODULE;

    if (!module && resource == TINYMLAAS_PACKAGE_URI) {
        return TINYMLAAS_WRITE_URI;
    }
    if ((bit & (module ? MODULE_WRITTEN : SOFTWARE_WRITTEN)) != 0 || (module && resource == TINYMLAAS_DELTA)) {
        return TINYMLAAS_WRITE_OPAQUE;
    }
    if ((bit & (module ? MODULE_EXECUTED : SOFTWARE_EXECUTED)) != 0) {
        return TINYMLAAS_EXECUTE;
    }
    if ((bit & (module ? MODULE_READ : SOFTWARE_READ)) == 0) {
        return TINYMLAAS_ABSENT;
    }
    switch (value_of(object, resource)->kind) {
    case CHARACTERS:
        return TINYMLAAS_READ_STRING;
    case BYTES:
        return TINYMLAAS_READ_OPAQUE;
    default:
        return is_boolean(object, resource) ? TINYMLAAS_READ_BOOLEAN : TINYMLAAS_READ_NUMBER;
    }
}

void *tinymlaas_resource_read(uint16_t object, uint16_t resource, size_t *bytes)
{
    struct value *value = value_of(object, resource);

    switch (value->kind) {
    case CHARACTERS: /* the engine counts a final zero, which it does not read */
        *bytes = value->bytes > 0 ? value->bytes + 1 : 0;
        return (void *)value->at;
    case BYTES:
        *bytes = value->bytes;
        return (void *)value->at;
    default: /* cores with images are little-endian, so a Boolean is the number's first byte */
        *bytes = is_boolean(object, resource) ? sizeof(bool) : sizeof value->number;
        return &value->number;
    }
}

int tinymlaas_resource_write(uint16_t object, uint16_t resource, uint32_t offset, const uint8_t *data, uint32_t bytes,
                             bool last)
{
    struct piece piece = {offset, data, bytes, !last};

    if (object == SOFTWARE) {
        return error_for(write_package(AGENT, FROM_PUSH, &piece));
    }
    /* The engine refuses the content format of a delta before any object sees it, so deltas have a resource. */
    if (resource == TINYMLAAS_DELTA) {
        return error_for(write_package(AGENT, FROM_DELTA, &piece));
    }
    return error_for(write_resource(AGENT, resource, &piece));
}

int tinymlaas_resource_execute(uint16_t object, uint16_t resource, const uint8_t *arguments, uint16_t bytes)
{
    return error_for(execute_resource(AGENT, object, resource, bytes > 0 && arguments[0] == '1'));
}

static bool is_fetching(void)
{
    return AGENT->state == DOWNLOAD_STARTED && AGENT->source == FROM_URI;
}

int tinymlaas_fetch_begin(void)
{
    return is_fetching() || !slots_reopen(AGENT, FROM_URI) ? error_for(COAP_UNAVAILABLE) : 0;
}

int tinymlaas_fetch_take(uint32_t offset, const uint8_t *data, uint32_t bytes, bool last)
{
    struct piece piece = {offset, data, bytes, !last};

    /* The engine cannot cancel a download, so one that the server has withdrawn ends here. */
    return is_fetching() ? error_for(write_package(AGENT, FROM_URI, &piece)) : -EFAULT;
}

void tinymlaas_fetch_end(int error)
{
    if (is_fetching()) {
        slots_fail(AGENT, error == -ENOTSUP || error == -EPROTONOSUPPORT ? INVALID_URI : CONNECTION_LOST);
    }
    AGENT->changed = true;
}
