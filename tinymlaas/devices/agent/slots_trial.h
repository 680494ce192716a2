/* Takes a delivered module through its installation, activation and trial. A part of slots.c. */
#ifndef TINYMLAAS_SLOTS_TRIAL_H
#define TINYMLAAS_SLOTS_TRIAL_H

#include "comparing.h"
#include "slots_selftest.h"
#include "slots_state.h"

enum { MOST_STRIKES = 3, USUAL_INFERENCES = 10 };

/* An image that is found without a journal may be the factory's, on a device that is often switched on before it
 * infers, or it may hang. Without `crashed` the two leave the same records, since only the agent's thread writes flash.
 * So at every third start without an inference the image is held back, until a tick has recorded that the firmware
 * asks for it. That record is the last strike of a round. Without it, or once the firmware is back from the image, the
 * count begins anew. A reset after two whole rounds ends the trial. */
enum { STRIKES_A_ROUND = 3, MAX_STRIKES_IF_FOUND = 2 * STRIKES_A_ROUND + 1 };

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
    bool refused = is_undesired(agent->port, image);

    if (!refused && !changing && agent->active != SLOT_NONE) {
        const struct tinymlaas_image *running = slots_image(agent, agent->active);
        refused = interface_of(image) == interface_of(running) ? has_other_scales(agent, image, running)
                                                               : !is_declared(agent->port);
    }
    if (refused) {
        return blame(agent, TINYMLAAS_OTHER_INTERFACE, image->version);
    }
    agent->state = INSTALLED;
    agent->result = SUCCESSFULLY_INSTALLED;
    return save_or_blame(agent, image->version);
}

bool slots_stop(struct tinymlaas_agent *agent)
{
    use(agent, SLOT_NONE, false);
    agent->former = agent->fault = 0;
    agent->wanted = slots_code(agent->port) != 0 ? TINYMLAAS_LINKED : 0;
    return save_or_blame(agent, 0);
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
                                      holds(agent, agent->active, agent->counters.version);
    agent->trial = 1;
    if (!save_or_blame(agent, slots_image(agent, slot)->version)) {
        return false;
    }
    agent->verdict = UNTESTED;
    return true;
}

/* Whether the port's periodic check of the active module is due. It pauses while a new module is tested. */
static bool is_check_due(const struct tinymlaas_agent *agent, uint32_t now)
{
    return agent->port->check_seconds != 0 && now - agent->checked_at >= agent->port->check_seconds;
}

/* Makes the module that has passed its test the active one: in the journal first, or a reset would undo it. */
static void activate(struct tinymlaas_agent *agent)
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
        blame_and_save(agent, TINYMLAAS_FLASH_ERROR, version); /* or the next start would activate it */
        return;
    }
    use(agent, agent->receiving, on_trial);
    agent->flags |= behind;
    agent->floor = next.floor;
    agent->former = next.former;
    agent->wanted = version;
    agent->result = SUCCESSFULLY_INSTALLED;
    agent->trial = 0;
    compare_with_former(agent, !returning && agent->test.has_verified_active && agent->recent_calls >= FREQUENT_CALLS);
}

static void end_trial(struct tinymlaas_agent *agent, uint8_t decision)
{
    uint32_t version = agent->counters.version;

    if (decision == CONFIRMED) {
        agent->flags &= FORMER_ON_TRIAL;
        agent->is_untested = false;
        agent->is_found = false;
        agent->is_held_back = false;
        agent->changed = true;
        if (agent->port->crashed == 0) { /* they were only suspected, and the server would take the module back */
            agent->counters.crashes = 0;
        }
    } else {
        fall_back(agent);
        agent->wanted = agent->counters.version;
        (void)blame(agent, decision, version);
    }
    (void)save(agent); /* if this fails, the trial goes on after the next reset */
}

static void follow_trial(struct tinymlaas_agent *agent)
{
    uint16_t enough = agent->port->trial_inferences != 0 ? agent->port->trial_inferences : USUAL_INFERENCES;
    uint8_t decision = agent->decision;

    if (decision == 0 && agent->counters.errors >= MOST_STRIKES) {
        decision = TINYMLAAS_ERRORS;
    } else if (decision == 0 && enough != TINYMLAAS_UNTIL_CONFIRMED && agent->successes >= enough) {
        decision = CONFIRMED;
    }
    if (decision != 0) {
        end_trial(agent, decision);
    } else if (agent->is_held_back && agent->was_requested) {
        agent->counters.crashes++;
        (void)save(agent);
        agent->is_held_back = false;
    } else if (agent->has_succeeded && (agent->flags & IDLE_ON_TRIAL) != 0) { /* one record for each start */
        if (agent->is_found) {
            agent->counters.crashes = 0;
        }
        agent->flags &= ON_TRIAL | FORMER_ON_TRIAL;
        (void)save(agent);
    }
}

/* For a port without `crashed`. An image that was found alone, beside a journal that no firmware covers, can only be
 * the factory's. */
static bool suspects_crash(const struct tinymlaas_agent *agent)
{
    bool is_from_factory = agent->is_found && agent->former == 0 && !is_journal_exposed(agent->port);

    return (agent->flags & IDLE_ON_TRIAL) != 0 && !is_from_factory;
}

/* Counts the reset that the active module has just been through. `must_save`: even if nothing is counted. */
static void count_reset(struct tinymlaas_agent *agent, bool crashed, bool must_save)
{
    struct tinymlaas_counters *counters = &agent->counters;
    bool on_trial = (agent->flags & ON_TRIAL) != 0, knows = agent->port->crashed != 0;
    bool strike = (knows ? crashed : suspects_crash(agent)) && counters->crashes < UINT8_MAX;
    uint8_t max_strikes = MOST_STRIKES;

    if (!on_trial && !strike && !must_save && counters->resets == UINT8_MAX) {
        return; /* which bounds the wear of a device that resets whenever it wakes */
    }
    counters->resets = (uint8_t)(counters->resets + (counters->resets < UINT8_MAX));
    counters->crashes = (uint8_t)(counters->crashes + strike);
    if (agent->is_found) {
        const uint32_t in_round = counters->crashes % STRIKES_A_ROUND;

        if (in_round == 0) { /* nobody has asked for it */
            counters->crashes = 0;
        }
        agent->is_held_back = in_round == STRIKES_A_ROUND - 1;
        max_strikes = MAX_STRIKES_IF_FOUND;
    }
    agent->successes = strike ? 0 : agent->successes;
    agent->flags |= on_trial ? IDLE_ON_TRIAL : 0;
    /* The former module may be what crashes. One suspected crash is usual: a device sleeps after the activation. */
    if (counters->crashes > !knows) {
        stop_comparing(agent, TINYMLAAS_OBSTACLE_CRASH);
    }
    /* Crashes that cannot be counted would never end. */
    if ((on_trial && counters->crashes >= max_strikes) || (!save(agent) && on_trial && strike)) {
        end_trial(agent, knows ? TINYMLAAS_CRASHED : TINYMLAAS_RESETS);
    }
}

#endif
