/* A part of agent.c; see agent_part.h. */
#include "agent_resources.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

enum { SENSOR_VALUE = 5700, SENSOR_UNITS, SENSOR_X };

static const struct instance INSTANCES[] = {
    {SERVER, 0, 0, BIT(0) | BIT(1) | BIT(6) | BIT(7), BIT(8), 0},
    {DEVICE, 0, 0, 0xfu | BIT(11) | BIT(16), BIT(4), 0},
    {SOFTWARE, 0, 0, SOFTWARE_READ, SOFTWARE_WRITTEN | SOFTWARE_EXECUTED, 0},
    {MODULE, 0, 0, MODULE_READ, MODULE_WRITTEN | MODULE_EXECUTED, 0},
    {FIRMWARE, 0, 0, BIT(1) | BIT(3) | BIT(5) | BIT(9), BIT(0) | BIT(2), 0}, /* the last: not all firmware has it */
};

bool find_instance_by_index(const struct tinymlaas_port *port, uint32_t index, struct instance *instance)
{
    bool updates = port->firmware_write != 0;
    uint32_t own = sizeof INSTANCES / sizeof *INSTANCES - (!updates && port->firmware_update == 0);
    const struct tinymlaas_sensor *sensor;
    bool has_axes;

    if (index < own) {
        *instance = INSTANCES[index];
        if (instance->object == FIRMWARE && !updates) { /* it only tells of updates that come another way */
            instance->readable = BIT(3) | BIT(5);
            instance->others = 0;
        }
        return true;
    }
    if (index - own >= port->sensor_count) {
        return false;
    }
    sensor = port->sensors + (index - own);
    has_axes = sensor->object == 3313 || sensor->object == 3314 || sensor->object == 3334;
    *instance = (struct instance){sensor->object, 0, SENSOR_VALUE, has_axes ? 0x1e : 3, 0, sensor};
    for (const struct tinymlaas_sensor *earlier = port->sensors; earlier < sensor; earlier++) {
        instance->number = (uint16_t)(instance->number + (earlier->object == sensor->object));
    }
    return true;
}

uint32_t resource_bit(const struct instance *instance, uint16_t resource)
{
    uint32_t place = (uint32_t)resource - instance->first;

    return place < 32 ? BIT(place) : 0;
}

bool find_instance(const struct tinymlaas_port *port, const uint16_t *path, uint8_t segments, struct instance *instance)
{
    for (uint32_t i = 0; segments >= 1 && segments <= 3 && find_instance_by_index(port, i, instance); i++) {
        if (instance->object == path[0] && (segments == 1 || instance->number == path[1])) {
            return segments < 3 || ((instance->readable | instance->others) & resource_bit(instance, path[2])) != 0;
        }
    }
    return false;
}

void read_resource(const struct tinymlaas_agent *agent, const struct instance *instance, uint16_t resource,
                   struct value *value)
{
    const struct tinymlaas_port *port = agent->port;
    uint8_t update[2] = {agent->firmware_state, agent->firmware_result};

    memset(value, 0, sizeof *value);
    if (instance->sensor != 0 && resource == SENSOR_UNITS) {
        set_text(value, instance->sensor->units, MAX_TEXT_BYTES);
        return;
    }
    if (instance->sensor != 0) {
        uint32_t axis = resource == SENSOR_VALUE ? 0 : (uint32_t)resource - SENSOR_X;
        value->kind = THOUSANDTHS;
        value->number = (uint32_t)instance->sensor->read(port->context, axis);
        return;
    }
    if (instance->object == MODULE) {
        read_module_resource(agent, resource, value);
        return;
    }
    if (instance->object == SOFTWARE) {
        read_software_resource(agent, resource, value);
        return;
    }
    switch (instance->object << 8 | resource) {
    case SERVER << 8 | 0: /* short server id */
        value->number = 1;
        break;
    case SERVER << 8 | 1:
        value->number = agent->lifetime;
        break;
    case SERVER << 8 | 7:
    case DEVICE << 8 | 16:
        set_text(value, "U", 1);
        break;
    case DEVICE << 8 | 11:
        value->kind = NO_ERRORS;
        break;
    case FIRMWARE << 8 | 1: /* only the path of a URI is kept */
        set_text(value, 0, 0);
        break;
    case FIRMWARE << 8 | 3:
    case FIRMWARE << 8 | 5:
        if (port->firmware_update != 0 && !agent->firmware_touched) {
            port->firmware_update(port->context, update, update + 1);
        }
        update[0] = update[0] == FIRMWARE_APPLIED ? FIRMWARE_UPDATING : update[0];
        value->number = update[resource == 5];
        break;
    case FIRMWARE << 8 | 9: /* pushed or pulled */
        value->number = 2;
        break;
    default:
        read_port_field(port, instance->object, resource, value);
    }
}

#endif
