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

enum { MAX_ERRORS = 3, MAX_SUSPICIOUS_RESETS = 3, DEFAULT_TRIAL_INFERENCES = 10 };
enum { FIRST_PAUSE_SECONDS = 30, MAX_PAUSE_SECONDS = 3600, MAX_DOUBLINGS = 6 };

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
    const bool has_linked = slots_code(agent->port) != 0; /* only they could take the place of a found former module */
    const bool is_found = has_linked && returning && on_trial && (agent->is_found || agent->is_former_found);
    const bool is_former_found = has_linked && !returning && agent->is_found;
    struct record next = {
        .floor = version > agent->floor ? version : agent->floor,
        .active = agent->receiving,
        .marks = (uint8_t)(agent->receiving | (on_trial ? ON_TRIAL | IDLE_ON_TRIAL : 0) | behind),
        .state = (uint8_t)(INSTALLED | is_found * FOUND_BIT | is_former_found * FORMER_FOUND_BIT),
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
    agent->is_found = is_found;
    agent->is_former_found = is_former_found;
    agent->floor = next.floor;
    agent->former = next.former;
    agent->wanted = version;
    agent->result = SUCCESSFULLY_INSTALLED;
    agent->trial = 0;
    compare_with_former(agent, !returning && agent->test.has_verified_active && agent->recent_calls >= FREQUENT_CALLS);
}

NOINLINE static bool has_fallback(const struct tinymlaas_agent *agent)
{
    return slots_code(agent->port) != 0 || slots_former(agent) != SLOT_NONE;
}

/* Without `crashed`, an idle start looks like a hang. The oldest image that was found may be the factory's, which no
 * server would send again, so it does not give way to the linked weights. */
NOINLINE static bool may_resets_end_trial(const struct tinymlaas_agent *agent)
{
    return agent->is_found && !agent->knows_crashes ? slots_former(agent) < SLOT_LINKED : has_fallback(agent);
}

/* Keeps the only module from running for now; its trial begins anew afterwards. A download goes on. */
NOINLINE static void suspend_module(struct tinymlaas_agent *agent, uint8_t fault)
{
    const uint8_t resets = agent->counters.resets, crashes = agent->counters.crashes;
    const uint8_t kept_flags = crashes > MAX_SUSPICIOUS_RESETS ? agent->flags : 0; /* for CRASHED_IN_PAUSE */

    switch_module(agent, agent->active, true);
    agent->flags |= kept_flags;
    agent->suspension = fault;
    agent->suspended_at = agent->now;
    agent->counters.resets = resets;
    agent->counters.crashes = crashes;
    agent->former = agent->fault = 0;
    if (!slots_unfinished(agent)) {
        slots_fail(agent, INSTALLATION_FAILURE);
    }
}

bool is_suspension_over(const struct tinymlaas_agent *agent, uint32_t clock)
{
    const uint32_t doublings = (uint32_t)agent->counters.crashes - MAX_SUSPICIOUS_RESETS;
    const bool is_short = agent->suspension == TINYMLAAS_CRASHED && doublings <= MAX_DOUBLINGS;
    const uint32_t seconds = is_short ? (uint32_t)FIRST_PAUSE_SECONDS << doublings : MAX_PAUSE_SECONDS;
    const uint32_t elapsed = agent->now - agent->suspended_at; /* ticks, while the clock reads 0 */

    /* A rejection stands until the next start, since a firmware may judge only once. */
    return agent->suspension != TINYMLAAS_REJECTED && (clock != 0 ? elapsed : elapsed / TICKS_A_SECOND) >= seconds;
}

NOINLINE void resume_module(struct tinymlaas_agent *agent)
{
    const bool is_recorded = is_pause_recorded(agent);

    agent->decision = agent->suspension = 0;
    agent->changed = true;
    if (is_recorded) {
        (void)save_state(agent);
    }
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
        agent->changed = true;
    } else if (may_be_suspended(agent, decision) && !has_fallback(agent)) {
        const bool has_answered = agent->successes != 0;

        suspend_module(agent, decision); /* it is the only module, and the firmware or a sensor may be to blame */
        if (!has_answered) {
            return; /* the journal has nothing to forget */
        }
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

    if (agent->has_succeeded && !agent->knows_crashes) {
        agent->counters.crashes = 0;
    }
    if (decision == 0 && agent->counters.errors >= MAX_ERRORS) {
        decision = TINYMLAAS_ERRORS;
    } else if (decision == 0 && enough != TINYMLAAS_UNTIL_CONFIRMED && agent->successes >= enough) {
        decision = CONFIRMED;
    }
    if (decision != agent->suspension) { /* both are 0 on trial */
        end_trial(agent, decision);
    } else if (agent->has_succeeded && (agent->flags & IDLE_ON_TRIAL) != 0 && /* one record for each start */
               agent->counters.crashes < MAX_RECORDED_CRASHES) { /* or no crash would erase the successes in it */
        agent->flags &= ON_TRIAL | FORMER_ON_TRIAL;
        (void)save_state(agent);
    }
}

void count_reset_in_test(struct tinymlaas_agent *agent, bool crashed, uint32_t version)
{
    if (!crashed && agent->knows_crashes) {
        return;
    }
    if (agent->tries++ < MAX_SUSPICIOUS_RESETS) {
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
    const bool is_suspicious = agent->knows_crashes ? crashed : (agent->flags & IDLE_ON_TRIAL) != 0;
    const bool is_counted = is_suspicious && counters->crashes < (on_trial ? MAX_RECORDED_CRASHES : UINT8_MAX);
    /* After the trial a crash is only reported, and the server compares it with those of a control group. */
    const bool has_failed = on_trial && is_suspicious && counters->crashes + 1 >= MAX_SUSPICIOUS_RESETS;

    /* Both counts have a limit, which bounds the wear of a device that keeps resetting. */
    must_save |= is_counted || counters->resets < UINT8_MAX || (on_trial && !is_suspicious && !agent->knows_crashes);
    counters->resets = (uint8_t)(counters->resets + (counters->resets < UINT8_MAX));
    counters->crashes = (uint8_t)(counters->crashes + is_counted);
    if (crashed) {
        agent->successes = 0;
    }
    if (on_trial) {
        agent->flags |= IDLE_ON_TRIAL;
    }
    /* The former module may be what crashes. One suspicious reset is usual: a device sleeps after the activation. */
    if (counters->crashes > (agent->knows_crashes ? 0 : 1)) {
        stop_comparing(agent, TINYMLAAS_OBSTACLE_CRASH);
    }
    if (has_failed && may_resets_end_trial(agent)) {
        end_trial(agent, TINYMLAAS_CRASHED);
        return;
    }
    if (has_failed && crashed && (counters->crashes < MAX_RECORDED_CRASHES || (agent->flags & CRASHED_IN_PAUSE) == 0)) {
        suspend_module(agent, TINYMLAAS_CRASHED);
    }
    if (must_save && !save_state(agent)) { /* neither crashes nor pauses would ever end without a record */
        agent->suspension = 0;
        if (on_trial && is_suspicious && may_resets_end_trial(agent)) {
            end_trial(agent, TINYMLAAS_CRASHED);
        }
    }
}

#endif
