/* A part of slots.c; see agent_part.h. */
#include "slots_trial.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "scales.h"
#include "slots.h"
#include "slots_access.h"
#include "slots_comparison.h"
#include "slots_journal.h"
#include "slots_selftest.h"
#include "slots_state.h"
#include "slots_types.h"
#include "slots_verify.h"

enum { MAX_ERRORS = 3, DEFAULT_TRIAL_INFERENCES = 10 };

/* Whether a tensor that the firmware reads or writes as bytes would stand for other numbers than in `running`. */
static bool has_other_scales(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                             const struct tinymlaas_image *running)
{
    for (uint32_t i = 0; i < (uint32_t)image->inputs + image->outputs; i++) {
        const float *scale = &tinymlaas_tensors(image)[i].scale; /* the zero point follows it */
        if ((slots_scaled(agent) & tinymlaas_scaled_bit(i)) == 0 &&
            memcmp(scale, &tinymlaas_tensors(running)[i].scale, 8) != 0) {
            return true;
        }
    }
    return false;
}

bool slots_install(struct tinymlaas_agent *agent, bool changing)
{
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    const struct tinymlaas_image *running = slots_running(agent);
    bool refused = has_other_interface(agent->port, image);

    if (!refused && !changing && running != 0) {
        refused = interface_digest(image) == interface_digest(running) ? has_other_scales(agent, image, running)
                                                               : !declares_interface(agent->port);
    }
    if (refused) {
        return report_fault(agent, TINYMLAAS_OTHER_INTERFACE, image->version);
    }
    agent->state = INSTALLED;
    agent->result = SUCCESSFULLY_INSTALLED;
    return save_or_report_fault(agent, image->version);
}

bool slots_stop(struct tinymlaas_agent *agent)
{
    switch_module(agent, SLOT_NONE, false);
    agent->former = agent->fault = 0;
    agent->wanted = slots_code(agent->port) != 0 ? TINYMLAAS_LINKED : 0;
    return save_or_report_fault(agent, 0);
}

bool slots_try(struct tinymlaas_agent *agent, uint8_t slot)
{
    if (slots_is_linked(agent, slot)) {
        slots_fail(agent, RESULT_INITIAL);
        return slots_stop(agent);
    }
    agent->receiving = slot;
    agent->state = INSTALLED;
    agent->fault = 0;
    agent->tries = 1;
    agent->suspicion = UNSUSPECTED;
    agent->verdict = TESTING; /* by nobody, until a crash in the test would be counted */
    memset(&agent->test, 0, sizeof agent->test);
    /* For the comparison. In a busy loop, the tick that activates the new module has no time for this. */
    agent->test.has_verified_active = agent->recent_calls >= FREQUENT_CALLS && agent->active != SLOT_NONE &&
                                      agent->port->compared_inferences != TINYMLAAS_NO_COMPARISON &&
                                      slot_has_version(agent, agent->active, agent->counters.version);
    agent->trial = 1;
    if (!save_or_report_fault(agent, slots_image(agent, slot)->version)) {
        return false;
    }
    agent->verdict = UNTESTED;
    return true;
}

bool is_check_due(const struct tinymlaas_agent *agent, uint32_t now)
{
    return agent->port->check_seconds != 0 && now - agent->checked_at >= agent->port->check_seconds;
}

void activate(struct tinymlaas_agent *agent)
{
    uint32_t version = slots_image(agent, agent->receiving)->version;
    bool returning = version == agent->former, on_trial = !returning || (agent->flags & FORMER_ON_TRIAL) != 0;
    uint8_t behind = !returning && (agent->flags & ON_TRIAL) != 0 ? FORMER_ON_TRIAL : 0;
    struct record next = {
        .floor = version > agent->floor ? version : agent->floor,
        .active = agent->receiving,
        .marks = (uint8_t)(agent->receiving | (on_trial ? ON_TRIAL | IDLE_ON_TRIAL : 0) | behind),
        .state = INSTALLED,
        .result = SUCCESSFULLY_INSTALLED,
        .former = returning ? 0 : agent->counters.version,
        .subject = version,
        .wanted = version,
    };

    if (!journal_write_own(agent, &next)) {
        report_fault_and_save(agent, TINYMLAAS_FLASH_ERROR, version); /* or the next start would activate it */
        return;
    }
    switch_module(agent, agent->receiving, on_trial);
    agent->flags |= behind;
    agent->floor = next.floor;
    agent->former = next.former;
    agent->wanted = version;
    agent->result = SUCCESSFULLY_INSTALLED;
    agent->trial = 0;
    compare_with_former(agent, !returning && agent->test.has_verified_active && agent->recent_calls >= FREQUENT_CALLS);
}

NOINLINE static uint8_t max_strikes(const struct tinymlaas_agent *agent)
{
    return agent->knows_crashes ? MAX_STRIKES : MAX_STRIKES_WITHOUT_CRASHED;
}

/* Begins to gather evidence, at the first step that the port needs. */
NOINLINE static void raise_suspicion(struct tinymlaas_agent *agent)
{
    agent->is_held_back = agent->knows_crashes;
    agent->suspicion = agent->is_held_back ? HELD_BACK : SUSPECTED;
}

/* Takes the next step for a suspicious reset. Returns whether it is a strike. */
NOINLINE static bool judge_reset(struct tinymlaas_agent *agent, bool has_inferred)
{
    if (has_inferred || agent->suspicion == REQUESTED) {
        raise_suspicion(agent);
        return true;
    }
    if (agent->suspicion == UNSUSPECTED) {
        raise_suspicion(agent);
    } else {
        agent->is_held_back = agent->suspicion == SUSPECTED;
        agent->suspicion = agent->is_held_back ? HELD_BACK : UNSUSPECTED;
    }
    return false;
}

void record_request(struct tinymlaas_agent *agent)
{
    agent->suspicion = REQUESTED;
    (void)save_state(agent);
    agent->is_held_back = false;
}

NOINLINE void count_wait(struct tinymlaas_agent *agent)
{
    const uint8_t strikes = agent->counters.crashes;

    agent->test.seconds = 0;
    if (++agent->successes + max_strikes(agent) > strikes) {
        switch_module(agent, agent->active, true);
        agent->counters.crashes = strikes;
        raise_suspicion(agent);
    }
    (void)save_state(agent);
}

/* Whether the active module stays in its slot after this fault, if there is none to go back to. */
static bool may_be_suspended(const struct tinymlaas_agent *agent, uint8_t fault)
{
    if (fault == TINYMLAAS_REJECTED) { /* one that was found, or has been replaced before, may have worked for years */
        return agent->is_found || agent->counters.version < agent->floor;
    }
    return fault != TINYMLAAS_REVOKED;
}

void end_trial(struct tinymlaas_agent *agent, uint8_t decision)
{
    uint32_t version = agent->counters.version;

    if (decision == CONFIRMED) {
        agent->flags &= FORMER_ON_TRIAL;
        agent->is_untested = false;
        agent->is_found = false;
        agent->is_held_back = false;
        agent->suspicion = UNSUSPECTED;
        agent->changed = true;
        if (!agent->knows_crashes) { /* they were only suspected, and the server would take the module back */
            agent->counters.crashes = 0;
        }
    } else if (may_be_suspended(agent, decision) && slots_code(agent->port) == 0 && slots_former(agent) == SLOT_NONE) {
        (void)report_fault(agent, decision, version);
        agent->suspension = decision; /* it is the only module, and the firmware or a sensor may be to blame */
        agent->former = agent->fault = 0;
        agent->test.seconds = agent->successes = 0;
    } else {
        fall_back(agent);
        agent->wanted = agent->counters.version;
        (void)report_fault(agent, decision, version);
    }
    (void)save_state(agent); /* if this fails, the trial goes on after the next reset */
}

void follow_trial(struct tinymlaas_agent *agent)
{
    uint16_t enough = agent->port->trial_inferences != 0 ? agent->port->trial_inferences : DEFAULT_TRIAL_INFERENCES;
    uint8_t decision = agent->decision;

    if (decision == 0 && agent->counters.errors >= MAX_ERRORS) {
        decision = TINYMLAAS_ERRORS;
    } else if (decision == 0 && enough != TINYMLAAS_UNTIL_CONFIRMED && agent->successes >= enough) {
        decision = CONFIRMED;
    }
    if (decision != agent->suspension) { /* both are 0 on trial; a rejection stands until the next start */
        end_trial(agent, decision);
    } else if (agent->has_succeeded && (agent->flags & IDLE_ON_TRIAL) != 0) { /* one record for each start */
        if (!agent->knows_crashes) {
            agent->counters.crashes = 0;
        }
        agent->suspicion = UNSUSPECTED;
        agent->flags &= ON_TRIAL | FORMER_ON_TRIAL;
        (void)save_state(agent);
    }
}

void count_reset_in_test(struct tinymlaas_agent *agent, bool crashed, uint32_t version)
{
    if (!crashed && agent->knows_crashes) {
        return;
    }
    agent->tries = (uint8_t)(agent->tries + judge_reset(agent, false));
    if (agent->tries <= max_strikes(agent)) {
        (void)save_or_report_fault(agent, version);
        return;
    }
    if (crashed && version > agent->floor) { /* as after a crash on trial, it must not come again */
        agent->floor = version;
    }
    report_fault_and_save(agent, TINYMLAAS_FAILED_SELFTEST, version);
}

void count_reset(struct tinymlaas_agent *agent, bool crashed, bool must_save)
{
    struct tinymlaas_counters *counters = &agent->counters;
    const bool on_trial = (agent->flags & ON_TRIAL) != 0;
    const bool has_inferred = (agent->flags & IDLE_ON_TRIAL) == 0;
    const bool is_suspicious = agent->knows_crashes ? crashed : !has_inferred;
    /* After the trial a crash is only reported, and the server compares it with those of a control group. */
    const bool is_strike = is_suspicious && (!on_trial || judge_reset(agent, has_inferred));

    if (!on_trial && !must_save && counters->resets == UINT8_MAX && (!is_strike || counters->crashes == UINT8_MAX)) {
        return; /* which bounds the wear of a device that resets whenever it wakes */
    }
    counters->resets = (uint8_t)(counters->resets + (counters->resets < UINT8_MAX));
    counters->crashes = (uint8_t)(counters->crashes + (is_strike && counters->crashes < UINT8_MAX));
    agent->successes = is_strike && crashed ? 0 : agent->successes;
    agent->flags |= on_trial ? IDLE_ON_TRIAL : 0;
    /* The former module may be what crashes. One suspicious reset is usual: a device sleeps after the activation. */
    if (crashed || counters->crashes != 0 || agent->is_held_back) {
        stop_comparing(agent, TINYMLAAS_OBSTACLE_CRASH);
    }
    /* Crashes that cannot be counted would never end. */
    if ((on_trial && is_strike && counters->crashes >= max_strikes(agent)) ||
        (!save_state(agent) && on_trial && is_suspicious)) {
        end_trial(agent, TINYMLAAS_CRASHED);
    }
}

#endif
