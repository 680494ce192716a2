/* What runs in the threads that infer: the self-test, the module, and the counting.
 * A part of slots.c; see agent_part.h. */
#include "agent_inference.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include "agent_part.h"
#include "slots_access.h"
#include "slots_comparison.h"
#include "slots_counters.h"
#include "slots_lock.h"
#include "slots_run.h"
#include "slots_selftest.h"
#include "slots_sleep.h"
#include "slots_types.h"

NOINLINE static void count_success(struct tinymlaas_agent *agent)
{
    agent->successes = (uint16_t)(agent->successes + (agent->successes < UINT16_MAX));
    agent->has_succeeded = true;
}

/* A module that has passed its test usually waits for the tick that activates it. It answers at once if the test has
 * cost the active module its state, or if the last start did not live to that tick: the active one may crash. */
static uint8_t choose_slot(const struct tinymlaas_agent *agent)
{
    if (agent->trial && agent->verdict == PASSED &&
        (agent->tries > 1 || (agent->test.has_reset_state && !agent->port->answers_with_former))) {
        return agent->receiving;
    }
    return agent->suspension != 0 ? SLOT_NONE : agent->active;
}

bool tinymlaas_begin(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    uint8_t slot;

#ifdef TINYMLAAS_ALLOCATED_ARENA
    if (inference->arena == 0) {
        inference->arena = agent->port->allocate(agent->port->context, inference->arena_bytes);
    }
    if (inference->arena == 0) {
        return false;
    }
#endif
    test_if_due(inference, true);
    inference->is_idle = true;
    lock(agent);
    agent->recent_calls++;
    slot = choose_slot(agent);
    if (slot != SLOT_NONE) {
        agent->holders[slot]++;
        invalidate_state(agent);
    }
    unlock(agent);
    if (slot == SLOT_NONE) {
        retain_state(agent); /* with the verdict on a first module */
        return false;
    }
    inference->slot = slot;
    inference->image = slots_image(agent, slot);
    if (inference->version != inference->image->version) {
        discard_state(inference);
    }
#ifdef TINYMLAAS_CAMERA_FRAMES /* what the arena must hold may differ from call to call */
    if (needed_arena_bytes(inference, inference->image) > inference->arena_bytes) {
        agent->has_run = true; /* or tinymlaas_end would count a good inference */
        tinymlaas_end(inference);
        return false;
    }
#endif
    if (inference->version == 0 || inference->needs_setup) {
        inference->version = 0;
        inference->state_was_reset = true;
        inference->has_former = inference->has_bad_reading = inference->needs_setup = false;
        if (needed_arena_bytes(inference, inference->image) > inference->arena_bytes ||
            !test_active_module(inference) ||
            setup_module(agent, inference->image, inference->arena) != 0) {
            tinymlaas_end(inference);
            return false;
        }
        inference->version = inference->image->version;
    }
    return true;
}

#ifdef TINYMLAAS_CAMERA_FRAMES
bool tinymlaas_begin_frame(struct tinymlaas_inference *inference, void *frame, uint32_t frame_bytes)
{
    inference->frame = frame;
    inference->frame_bytes = frame_bytes;
    inference->has_spoiled_frame = false;
    if (frame != 0 && tinymlaas_begin(inference)) {
        if (!inference->has_spoiled_frame) {
            return true;
        }
        tinymlaas_end(inference);
    }
    inference->frame = 0;
    return false;
}
#endif

static bool has_saturated_input(const struct tinymlaas_inference *inference)
{
#ifdef TINYMLAAS_CAMERA_FRAMES
    if (inference->frame != 0) {
        return tinymlaas_is_clipped(tinymlaas_tensors(inference->image), inference->frame);
    }
#endif
    return tinymlaas_module_saturated(inference->image, inference->arena);
}

NOINLINE static uint32_t read_microseconds(const struct tinymlaas_port *port)
{
    return port->microseconds != 0 ? port->microseconds(port->context) : 0;
}

int32_t tinymlaas_run(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    struct tinymlaas_counters *counters = &agent->counters;
    bool saturated = has_saturated_input(inference); /* the run overwrites inputs */
    bool is_bad = !tinymlaas_is_stateless(inference->image) &&
                  tinymlaas_module_has_bad_input(inference->image, inference->arena);
    bool compares = hold_former(inference), counts = false, is_refused, is_excused;
    uint32_t began = read_microseconds(agent->port);
    uint8_t *copy = compares ? run_former(inference, &counts) : 0;
    uint32_t own_began = compares ? read_microseconds(agent->port) : began;
    int32_t status = run_module(inference, inference->image, inference->arena), answer;
    uint32_t own = read_microseconds(agent->port) - own_began, took, top_class = 0, eighths = 0;

    /* A module that refuses a reading keeps its state. One that takes it may fail only some inferences later: that
     * failure is excused, and both modules begin anew, so that the next one counts. */
    is_refused = status == TINYMLAAS_NOT_FINITE && saturated;
    inference->has_bad_reading |= is_bad && !is_refused;
    if (status == 0 && !tinymlaas_module_finite(inference->image, inference->arena)) {
        status = TINYMLAAS_NOT_FINITE;
    } else if (status == 0) {
        top_class = tinymlaas_module_class(inference->image, inference->arena, &eighths);
    }
    is_excused = status == TINYMLAAS_NOT_FINITE && (saturated || inference->has_bad_reading);
    inference->needs_setup |= is_excused && inference->has_bad_reading && !is_refused;
    if (compares && copy == 0 && status == 0) { /* only the former module has failed, perhaps by its state */
        inference->has_former = false;
    }
    /* Without state, a failure counts wherever the former module has answered: NaN may be a missing value. */
    counts &= !(inference->needs_setup | is_bad); /* with branches, gcc repeats the code below */
    answer = copy != 0 ? finish_comparison(inference, copy, counts, status) : status;
    took = compares ? read_microseconds(agent->port) - began : own;
    lock(agent);
    agent->has_run = true;
    inference->is_idle = false;
    if (counters->version == inference->version) {
        counters->inferences++;
        counters->saturated += saturated;
        if (status != 0) { /* a broken sensor that delivers NaN is not the module's fault */
            counters->errors += !is_excused;
        } else {
            count_success(agent);
            add_time(agent, took, own);
            add_to_histogram(counters->classes, 16, top_class % 16);
            add_to_histogram(counters->confidence, 8, eighths);
        }
        counters_retain(agent);
    }
    unlock(agent);
    return answer;
}

void tinymlaas_end(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;

    lock(agent);
    agent->holders[inference->slot]--;
    /* It does not hang; a production line may have no sensor for it. */
    agent->has_succeeded |= agent->is_found && !agent->knows_crashes;
    /* Firmware that knows nothing of trials may call the module itself, and would stay on trial for ever. */
    if (!agent->has_run && agent->port->trial_inferences == 0 && agent->counters.version == inference->version) {
        count_success(agent);
    }
    unlock(agent);
    /* A begin and end with no run between them ask for the whole test, unless this firmware often calls so. */
    if (inference->is_idle && agent->idle_calls < FREQUENT_CALLS) {
        agent->idle_calls++;
        if (agent->test.arena == inference->arena) {
            test_if_due(inference, false);
        }
    }
    inference->state_was_reset &= inference->is_idle;
    inference->image = 0;
#ifdef TINYMLAAS_CAMERA_FRAMES
    inference->frame = 0;
#endif
    retain_state(agent);
}

static void set_decision(const struct tinymlaas_inference *inference, uint8_t decision)
{
    struct tinymlaas_agent *agent;

    if (inference == 0) { /* TFLM's interface has none until the agent has started */
        return;
    }
    agent = inference->agent;
    lock(agent);
    if (agent->counters.version == inference->version && agent->decision != TINYMLAAS_REJECTED) {
        agent->decision = decision;
    } else if (inference->version == agent->test.version && agent->test.decision != TINYMLAAS_REJECTED) {
        agent->test.decision = decision;
    }
    unlock(agent);
    retain_state(agent);
}

void tinymlaas_confirm(const struct tinymlaas_inference *inference)
{
    set_decision(inference, CONFIRMED);
}

void tinymlaas_reject(const struct tinymlaas_inference *inference)
{
    set_decision(inference, TINYMLAAS_REJECTED);
}

#endif
