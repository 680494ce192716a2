/* The objects, instances and resources that the device has, and their values. */
#ifndef TINYMLAAS_AGENT_RESOURCES_H
#define TINYMLAAS_AGENT_RESOURCES_H

#include "agent_part.h"
#include "agent_state.h"
#include "objects.h"

/* An instance of an object. Bit n of the masks stands for resource `first` + n; `others` are written or executed. */
struct instance {
    uint16_t object, number, first;
    uint32_t readable, others;
    const struct tinymlaas_sensor *sensor;
};

/* Finds the instance with that index among all that the device has; false after the last. */
INTERNAL bool find_instance_by_index(const struct tinymlaas_port *port, uint32_t index, struct instance *instance);

/* Returns the bit that stands for a resource in an instance's masks, or 0. */
INTERNAL uint32_t resource_bit(const struct instance *instance, uint16_t resource);

/* Finds the first instance that a path leads to; false if there is no such object, instance or resource. */
INTERNAL bool find_instance(const struct tinymlaas_port *port, const uint16_t *path, uint8_t segments,
                            struct instance *instance);

/* What a resource holds. */
INTERNAL void read_resource(const struct tinymlaas_agent *agent, const struct instance *instance, uint16_t resource,
                            struct value *value);

#endif
