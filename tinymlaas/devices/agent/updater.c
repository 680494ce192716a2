#include "updater.h"

#include <string.h>

#include "slots.h"

#ifdef TINYMLAAS_WITHOUT_LWM2M

static enum tinymlaas_result result_of(const struct tinymlaas_agent *agent, bool done)
{
    return done ? TINYMLAAS_OK : (enum tinymlaas_result)agent->result;
}

void tinymlaas_updater_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port)
{
    memset(agent, 0, sizeof *agent);
    agent->port = port;
    slots_start(agent);
}

bool tinymlaas_updater_tick(struct tinymlaas_agent *agent)
{
    bool changed;

    slots_tick(agent);
    changed = agent->changed;
    agent->changed = false;
    return changed;
}

enum tinymlaas_result tinymlaas_updater_write(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data,
                                              uint32_t bytes, bool last)
{
    uint32_t known;

    /* The free slot holds the only module that is known to be good while another is on trial. */
    if (offset == 0 && ((slots_phase(agent) != 0 && agent->former != 0) || !slots_open(agent, FROM_PUSH))) {
        return TINYMLAAS_BUSY;
    }
    if (agent->state == INITIAL && slots_unfinished(agent) && offset <= agent->received) { /* after a reset */
        (void)slots_reopen(agent, FROM_PUSH);
    }
    if ((agent->state != DOWNLOAD_STARTED && agent->state != DELIVERED) || offset > agent->received) {
        return TINYMLAAS_OUT_OF_TURN;
    }
    known = agent->received - offset;
    if (known > bytes || (known == bytes && (agent->state == DELIVERED || !last))) {
        return TINYMLAAS_OK;
    }
    if (agent->state == DELIVERED) {
        return TINYMLAAS_OUT_OF_TURN;
    }
    return result_of(agent, slots_take(agent, bytes > 0 ? data + known : data, bytes - known, !last));
}

enum tinymlaas_result tinymlaas_updater_activate(struct tinymlaas_agent *agent, bool changing)
{
    if (agent->state != DELIVERED) {
        return TINYMLAAS_OUT_OF_TURN;
    }
    return result_of(agent, slots_install(agent, changing) && slots_try(agent, agent->receiving));
}

enum tinymlaas_result tinymlaas_updater_return(struct tinymlaas_agent *agent)
{
    uint8_t slot;

    if (agent->trial) {
        return TINYMLAAS_BUSY;
    }
    slot = slots_former(agent);
    return slot == SLOT_NONE ? TINYMLAAS_OUT_OF_TURN : result_of(agent, slots_try(agent, slot));
}

enum tinymlaas_result tinymlaas_updater_trust(struct tinymlaas_agent *agent, const uint8_t *list, uint32_t bytes)
{
    _Static_assert((int)KEYS_BUSY == (int)TINYMLAAS_BUSY, "the result is passed on");
    return (enum tinymlaas_result)slots_trust(agent, 0, list, bytes, false);
}

uint32_t tinymlaas_updater_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES])
{
    return slots_keys(agent, report);
}

void tinymlaas_updater_status(const struct tinymlaas_agent *agent, struct tinymlaas_status *status)
{
    slots_counters(agent, &status->counters);
    status->version = status->counters.version;
    status->received = slots_unfinished(agent) || agent->state == DELIVERED ? agent->received : 0;
    status->received_version = status->received >= sizeof(struct tinymlaas_image) ? agent->fault_version : 0;
    status->testing = agent->trial != 0;
    status->on_trial = (agent->flags & ON_TRIAL) != 0;
    status->fault = (enum tinymlaas_fault)slots_fault(agent, &status->fault_version);
}

#endif
