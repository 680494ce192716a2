/* A part of slots.c; see agent_part.h. */
#include "slots_access.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots_types.h"

struct linked_id slots_linked_id(const struct tinymlaas_port *port)
{
    const struct tinymlaas_code *code = slots_code(port);
    struct linked_id id = {0, 0};

    if (code != 0) {
        memcpy(&id.code, code->linked->signature, sizeof id.code);
        memcpy(&id.weights, code->linked->signature + sizeof id.code, sizeof id.weights);
    }
    return id;
}

#ifdef TINYMLAAS_WEIGHTS_ONLY
void slots_name_code(const struct tinymlaas_code *code, uint8_t name[CODE_NAME_BYTES])
{
    memcpy(name, tinymlaas_weights_of(code->linked)->code_id, TINYMLAAS_CODE_ID_BYTES);
    memcpy(name + TINYMLAAS_CODE_ID_BYTES, code->linked->signature, sizeof(struct linked_id));
}
#endif

bool slots_is_linked(const struct tinymlaas_agent *agent, uint8_t slot)
{
    return slots_code(agent->port) != 0 && slot == SLOT_LINKED;
}

const struct tinymlaas_image *slots_image(const struct tinymlaas_agent *agent, uint8_t slot)
{
    const struct tinymlaas_code *code = slots_code(agent->port);

    if (code != 0 && slot == SLOT_LINKED) {
        return code->linked;
    }
    return (const struct tinymlaas_image *)(const void *)agent->port->slots[slot];
}

bool slots_is_on_trial(const struct tinymlaas_agent *agent)
{
    return (agent->flags & ON_TRIAL) != 0 && agent->suspension == 0;
}

uint8_t slots_phase(const struct tinymlaas_agent *agent)
{
    return agent->trial ? 1 : slots_is_on_trial(agent) ? 2 : 0;
}

uint32_t slots_scaled(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;

    return port->reads_scales || (port->interface != 0 && port->interface[0] == '*') ? INT32_MAX : agent->scaled;
}

#endif
