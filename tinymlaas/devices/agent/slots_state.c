/* A part of slots.c; see agent_part.h. */
#include "slots_state.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots.h"
#include "slots_access.h"
#include "slots_counters.h"
#include "slots_journal.h"
#include "slots_lock.h"
#include "slots_types.h"
#include "slots_verify.h"

NOINLINE bool slots_unfinished(const struct tinymlaas_agent *agent)
{
    return agent->state == DOWNLOAD_STARTED || (agent->state == INITIAL && agent->result == CONNECTION_LOST);
}

NOINLINE const struct tinymlaas_image *slots_running(const struct tinymlaas_agent *agent)
{
    return agent->active == SLOT_NONE || agent->suspension != 0 ? 0 : slots_image(agent, agent->active);
}

bool is_pause_recorded(const struct tinymlaas_agent *agent)
{
    return agent->counters.crashes < MAX_RECORDED_CRASHES && agent->suspension == TINYMLAAS_CRASHED;
}

bool save_state(struct tinymlaas_agent *agent)
{
    struct record record = {
        .floor = agent->floor,
        .active = agent->active,
        .marks = (uint8_t)(agent->receiving | agent->fault << 1 | agent->flags),
        .state = agent->state,
        .result = agent->result,
        .trial = agent->trial,
        .tries = agent->trial ? agent->tries : agent->counters.crashes,
        .resets = agent->counters.resets,
        .successes = (uint8_t)(agent->successes < COMPARED ? agent->successes : COMPARED - 1),
        .former = agent->former,
        .subject = agent->state == INSTALLED ? slots_image(agent, agent->receiving)->version : agent->fault_version,
        .wanted = agent->wanted,
    };

    if (slots_code(agent->port) != 0 && agent->wanted == TINYMLAAS_LINKED) {
        record.wanted = 0; /* or a firmware without linked weights would report them as lost */
    }
    if ((agent->flags & ON_TRIAL) == 0 && !agent->comparing) {
        record.successes = COMPARED;
    }
    if (slots_unfinished(agent) && agent->received >= TINYMLAAS_WRITE_BYTES) {
        record.state = UNFINISHED;
        record.subject = agent->received - agent->received % TINYMLAAS_WRITE_BYTES;
    }
    record.state |= (uint8_t)(is_pause_recorded(agent) * PAUSED_BIT | agent->is_found * FOUND_BIT |
                              agent->is_former_found * FORMER_FOUND_BIT);
    return journal_write_own(agent, &record);
}

#ifdef TINYMLAAS_WITHOUT_LWM2M
void slots_raise_sequence(struct tinymlaas_agent *agent)
{
    struct record latest = {.floor = agent->floor, .active = SLOT_NONE}; /* if there is no record yet */

    agent->sequence = 0;
    journal_read(agent, &latest);
    (void)journal_write(agent, &latest);
}
#endif

void slots_fail(struct tinymlaas_agent *agent, uint8_t result)
{
    agent->state = INITIAL;
    agent->result = result;
}

NOINLINE bool report_fault(struct tinymlaas_agent *agent, uint8_t fault, uint32_t version)
{
    bool is_other_code = slots_code(agent->port) != 0 && fault == TINYMLAAS_OTHER_CODE;

    slots_fail(agent, fault == TINYMLAAS_OTHER_INTERFACE  ? UNSUPPORTED_TYPE
                      : is_other_code                     ? UNSUPPORTED_TYPE
                      : fault == TINYMLAAS_TOO_MUCH_STACK ? OUT_OF_MEMORY
                                                          : INSTALLATION_FAILURE);
    agent->fault = fault;
    agent->fault_version = version;
    agent->trial = 0;
    agent->changed = true;
    return false;
}

void report_fault_and_save(struct tinymlaas_agent *agent, uint8_t fault, uint32_t version)
{
    (void)report_fault(agent, fault, version);
    (void)save_state(agent);
}

NOINLINE bool save_or_report_fault(struct tinymlaas_agent *agent, uint32_t version)
{
    return save_state(agent) || report_fault(agent, TINYMLAAS_FLASH_ERROR, version);
}

uint8_t slots_fault(const struct tinymlaas_agent *agent, uint32_t *version)
{
    uint8_t fault = agent->fault;

    *version = agent->fault_version;
    if (fault == 0) {
        fault = agent->wanted != agent->counters.version ? TINYMLAAS_DAMAGED : agent->suspension;
        *version = fault != 0 ? agent->wanted : 0;
    }
    if (fault == TINYMLAAS_CRASHED && !agent->knows_crashes) {
        fault = TINYMLAAS_RESETS;
    }
    return agent->is_read_only ? TINYMLAAS_OVERLAP : fault;
}

void switch_module(struct tinymlaas_agent *agent, uint8_t slot, bool on_trial)
{
    uint32_t series = counters_series(agent->port);

    if (slots_code(agent->port) != 0 && slot >= SLOT_LINKED) {
        slot = SLOT_LINKED;
        on_trial = false;
    }
    lock(agent);
    counters_begin(agent, slot == SLOT_NONE ? 0 : slots_image(agent, slot), series);
    memset(&agent->comparison, 0, sizeof agent->comparison);
    agent->comparing = false;
    agent->successes = 0;
    agent->has_succeeded = false;
    agent->suspension = 0;
    agent->decision = agent->trial ? agent->test.decision : 0;
    agent->active = slot;
    agent->flags = on_trial && slot != SLOT_NONE ? ON_TRIAL | IDLE_ON_TRIAL : 0;
    agent->is_untested = agent->flags != 0 && !agent->trial;
    agent->is_found &= agent->is_untested; /* the former module of one that was found was found too */
    unlock(agent);
    agent->changed = true;
}

void fall_back(struct tinymlaas_agent *agent)
{
    agent->trial = 0;
    agent->is_found |= agent->is_former_found;
    switch_module(agent, slots_former(agent), (agent->flags & FORMER_ON_TRIAL) != 0);
    agent->former = 0;
    slots_fail(agent, RESULT_INITIAL);
}

void slots_check(struct tinymlaas_agent *agent)
{
    uint8_t fault = agent->active == SLOT_NONE ? 0 : verify_slot(agent, agent->active);

    if (fault != 0) { /* not recorded yet: a firmware that is reverted may find the module fit again */
        fall_back(agent);
        agent->fault = fault == TINYMLAAS_DAMAGED ? 0 : fault;
        agent->fault_version = agent->wanted;
        if (agent->flags != 0) { /* but the crashes of a former module on trial must be counted */
            (void)save_state(agent);
        }
    }
}

#endif
