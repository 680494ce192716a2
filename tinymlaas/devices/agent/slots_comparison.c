/* A part of slots.c; see agent_part.h. */
#include "slots_comparison.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "slots.h"
#include "slots_access.h"
#include "slots_counters.h"
#include "slots_flash.h"
#include "slots_lock.h"
#include "slots_run.h"
#include "slots_types.h"
#include "slots_verify.h"

enum { DEFAULT_COMPARISONS = 1024, COMPARISONS_A_GAP = 32, GAP_SECONDS = 4, FIRST_REPORTED = 16 };

_Static_assert(sizeof(struct tinymlaas_comparison) == 196, "no compiler pads a comparison");

static uint32_t comparison_checksum(const struct tinymlaas_retained_comparison *copy)
{
    return checksum(copy, offsetof(struct tinymlaas_retained_comparison, check));
}

NOINLINE void compare_with_former(struct tinymlaas_agent *agent, bool is_verified)
{
    uint8_t obstacle = TINYMLAAS_NO_OBSTACLE;

    if (agent->port->compared_inferences == TINYMLAAS_NO_COMPARISON) {
        obstacle = TINYMLAAS_OBSTACLE_PORT;
    } else if ((agent->flags & FORMER_ON_TRIAL) != 0 || /* it may hang */
               (!is_verified && slots_former(agent) == SLOT_NONE)) {
        obstacle = TINYMLAAS_OBSTACLE_NO_FORMER;
    } else if (slots_code(agent->port) == 0 && /* the code fixes the inputs and outputs */
               interface_digest(slots_image(agent, 0)) != interface_digest(slots_image(agent, 1))) {
        obstacle = TINYMLAAS_OBSTACLE_INTERFACE;
    } else if (agent->comparison.former == 0) {
        agent->comparison.former = agent->former;
        agent->comparison.series = (uint16_t)agent->sequence;
    }
    set_obstacle(agent, obstacle);
    agent->compared_outputs = 0;
    agent->comparing = obstacle == TINYMLAAS_NO_OBSTACLE;
}

void resume_comparing(struct tinymlaas_agent *agent, bool has_ended)
{
    const struct tinymlaas_retained_comparison *copy = agent->port->retained_comparison;

    if (copy != 0 && copy->check == comparison_checksum(copy) && copy->version == agent->counters.version &&
        copy->comparison.former == agent->former) {
        agent->comparison = copy->comparison;
    }
    if (has_ended) {
        return;
    }
    compare_with_former(agent, false);
    /* A device that loses its RAM at each wake never counts to the end, so its resets end the comparison. */
    if (agent->comparing && ((copy == 0 && agent->port->retained_state == 0) || agent->counters.resets == UINT8_MAX)) {
        set_obstacle(agent, TINYMLAAS_OBSTACLE_RESETS);
        agent->comparing = agent->counters.resets != UINT8_MAX;
    }
}

NOINLINE void stop_comparing(struct tinymlaas_agent *agent, uint8_t obstacle)
{
    if (agent->comparing) {
        agent->comparing = false;
        set_obstacle(agent, obstacle);
    }
}

NOINLINE bool has_compared_enough(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint32_t enough = port->compared_inferences != 0 ? port->compared_inferences : DEFAULT_COMPARISONS;

    return ((uint32_t)agent->comparison.compared + agent->comparison.failed >= enough ||
            agent->comparison.skipped == UINT16_MAX) &&
           !(port->answers_with_former && (agent->flags & ON_TRIAL) != 0);
}

/* The sums are only statistics, so a count that two threads lose between them does no harm. */
NOINLINE static void count_skipped(struct tinymlaas_comparison *comparison)
{
    comparison->skipped = (uint16_t)(comparison->skipped + (comparison->skipped < UINT16_MAX));
}

/* Returns the slot of the former module, while an inference holds it. */
static inline uint8_t former_slot(const struct tinymlaas_inference *inference)
{
#ifdef TINYMLAAS_WEIGHTS_ONLY
    return inference->former_slot;
#else
    return !inference->slot;
#endif
}

static void release_former(const struct tinymlaas_inference *inference)
{
    lock(inference->agent);
    inference->agent->holders[former_slot(inference)]--;
    unlock(inference->agent);
}

/* Ends the comparison from a thread that holds the former module; returns null. */
static uint8_t *abandon_comparison(const struct tinymlaas_inference *inference, uint8_t obstacle)
{
    stop_comparing(inference->agent, obstacle);
    inference->agent->changed = true;
    release_former(inference);
    return 0;
}

/* Whether the former module must not miss an input, because it has state or gives the answers. */
static bool needs_every_input(const struct tinymlaas_inference *inference)
{
    return !tinymlaas_is_stateless(inference->image) || inference->agent->port->answers_with_former ||
           (inference->agent->comparison.state & TINYMLAAS_FEEDS_BACK) != 0;
}

NOINLINE bool hold_former(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    uint32_t gap = (uint32_t)agent->comparison.compared / COMPARISONS_A_GAP * GAP_SECONDS;
    bool due;

    lock(agent);
    due = agent->comparing && agent->active == inference->slot &&
          !(agent->trial && agent->test.arena != 0) && /* the self-test has the former module's part of the arena */
          agent->state != DOWNLOAD_STARTED && !has_compared_enough(agent) &&
          (needs_every_input(inference) || agent->rests_until - agent->now - 1 >= gap); /* the clock may wrap or jump */
    if (due) {
#ifdef TINYMLAAS_WEIGHTS_ONLY
        inference->former_slot = has_replaced_linked(agent) ? SLOT_LINKED : !inference->slot;
#endif
        agent->holders[former_slot(inference)]++;
        agent->rests_until = agent->now + gap;
    }
    unlock(agent);
    return due;
}

/* Returns where both modules' outputs are kept over a wake, which loses the arena; or null. */
static uint8_t *retained_outputs(const struct tinymlaas_agent *agent, uint32_t bytes)
{
    struct tinymlaas_retained_state *retained = agent->port->retained_state;

    return retained != 0 && bytes <= sizeof retained->outputs ? retained->outputs : 0;
}

/* Fetches both modules' last `outputs` from retained RAM, if they are there; returns whether the arena has them. */
static bool recall_outputs(const struct tinymlaas_agent *agent, uint8_t *outputs, uint32_t bytes)
{
    const uint8_t *retained = retained_outputs(agent, bytes);

    if (retained != 0) {
        memcpy(outputs, retained, bytes);
    }
    return checksum(outputs, bytes) == agent->compared_outputs;
}

/* Whether the firmware feeds back, or a first attempt to find that out has already failed for want of the outputs. */
static bool needs_last_outputs(const struct tinymlaas_agent *agent)
{
    return (agent->comparison.state & TINYMLAAS_FEEDS_BACK) != 0 ||
           (agent->comparison.compared == 0 && agent->compared_outputs != 0);
}

/* Gives the former module, in `its_arena`, its own state for what the firmware has fed back. If the firmware gets that
 * module's answers, it is the active module whose inputs are replaced, in the copy. */
static void separate_states(const struct tinymlaas_inference *inference, uint8_t *copy, uint8_t *outputs,
                            uint8_t *its_arena)
{
    struct tinymlaas_agent *agent = inference->agent;
    const struct tinymlaas_image *image = inference->image, *former = slots_image(agent, former_slot(inference));
    const uint8_t *active_outputs = outputs + tinymlaas_module_pack(image, true, 0, 0);

    if (agent->port->answers_with_former
            ? tinymlaas_module_feed_back(image, copy, outputs, image, active_outputs, 0)
            : tinymlaas_module_feed_back(image, copy, active_outputs, former, outputs, its_arena)) {
        agent->comparison.state |= TINYMLAAS_FEEDS_BACK;
    }
}

/* Returns the size of the inputs' copy. A driver's frame needs none, since no run changes it. */
static inline uint32_t copied_input_bytes(const struct tinymlaas_inference *inference)
{
    return frame_of(inference) != 0 ? 0 : tinymlaas_module_pack(inference->image, false, 0, 0);
}

NOINLINE uint8_t *run_former(struct tinymlaas_inference *inference, bool *counts)
{
    struct tinymlaas_agent *agent = inference->agent;
    struct tinymlaas_comparison *comparison = &agent->comparison;
    const struct tinymlaas_image *image = inference->image, *former = slots_image(agent, former_slot(inference));
    bool may_feed = tinymlaas_module_may_feed_back(image), has_outputs, answered = false;
    const uint8_t *frame = frame_of(inference);
    const uint32_t own_bytes = needed_arena_bytes(inference, image);
    const uint32_t former_bytes = needed_arena_bytes(inference, former);
    uint32_t input_bytes = copied_input_bytes(inference);
    uint32_t output_bytes = tinymlaas_module_pack(image, true, 0, 0) << may_feed, copied = input_bytes + output_bytes;
    uint32_t beside = (own_bytes + former->arena_alignment - 1) & ~(former->arena_alignment - 1), digest;
    uint8_t *arena = inference->arena, *copy;

    if (tinymlaas_is_stateless(image) && beside + former_bytes + copied > inference->arena_bytes) {
        beside = 0;
    }
    if (own_bytes + copied > inference->arena_bytes ||
        beside + former_bytes + copied > inference->arena_bytes) {
        comparison->state = TINYMLAAS_NO_ROOM_TO_COMPARE;
        return abandon_comparison(inference, TINYMLAAS_OBSTACLE_ARENA);
    }
    copy = arena + inference->arena_bytes - copied;
    has_outputs = may_feed && recall_outputs(agent, copy + input_bytes, output_bytes);
    if (may_feed && !has_outputs && needs_last_outputs(agent)) {
        return abandon_comparison(inference, TINYMLAAS_OBSTACLE_STATE);
    }
    if (frame != 0) {
        digest = checksum(frame, tinymlaas_tensors(image)->bytes);
    } else {
        (void)tinymlaas_module_pack(image, false, arena, copy);
        digest = checksum(copy, input_bytes);
    }
    if (digest != agent->compared_input || needs_every_input(inference)) {
        if (inference->has_former || setup_module(agent, former, arena + beside) == 0) {
            inference->has_former = beside != 0;
            if (frame == 0) {
                tinymlaas_module_unpack(image, false, copy, former, arena + beside);
            }
            if (has_outputs) {
                separate_states(inference, copy, copy + input_bytes, arena + beside);
            }
            answered = run_module(inference, former, arena + beside) == 0 &&
                       tinymlaas_module_finite(former, arena + beside);
            (void)tinymlaas_module_pack(former, true, arena + beside, answered ? copy + input_bytes : 0);
        }
        if (beside == 0) {
            (void)setup_module(agent, image, arena);
        }
        if (frame == 0 && (beside == 0 || has_outputs)) {
            tinymlaas_module_unpack(image, false, copy, image, arena);
        }
    }
    /* The former module's state may be wrong until two inferences in a row show whether the firmware feeds back. */
    *counts = digest != agent->compared_input && (!may_feed || has_outputs || comparison->compared != 0);
    agent->compared_input = digest;
    if (!answered) {
        count_skipped(comparison);
        release_former(inference);
    }
    return answered ? copy : 0;
}

/* Gives the firmware the former module's `outputs` if it wants those, and keeps both if it may feed them back. */
static void store_outputs(const struct tinymlaas_inference *inference, uint8_t *outputs)
{
    struct tinymlaas_agent *agent = inference->agent;
    const struct tinymlaas_image *image = inference->image;
    bool may_feed = tinymlaas_module_may_feed_back(image);
    uint32_t bytes = tinymlaas_module_pack(image, true, 0, 0);
    uint8_t *retained = retained_outputs(agent, 2 * bytes);

    (void)tinymlaas_module_pack(image, true, inference->arena, may_feed ? outputs + bytes : 0);
    if (agent->port->answers_with_former) {
        tinymlaas_module_unpack(slots_image(agent, former_slot(inference)), true, outputs, image, inference->arena);
        (void)tinymlaas_module_pack(image, true, inference->arena, outputs); /* as the firmware sees them */
    }
    if (may_feed) {
        agent->compared_outputs = checksum(outputs, 2 * bytes);
        if (retained != 0) {
            memcpy(retained, outputs, 2 * bytes);
        }
    }
}

NOINLINE int32_t finish_comparison(struct tinymlaas_inference *inference, uint8_t *copy, bool counts,
                                   int32_t status)
{
    struct tinymlaas_agent *agent = inference->agent;
    const struct tinymlaas_image *image = inference->image, *former = slots_image(agent, former_slot(inference));
    uint8_t *outputs = copy + copied_input_bytes(inference);
    const uint8_t *inputs = frame_of(inference) != 0 ? frame_of(inference) : copy;
    struct tinymlaas_retained_comparison sums;
    uint32_t count;

    lock(agent);
    sums.comparison = agent->comparison;
    unlock(agent);
    count = sums.comparison.compared + sums.comparison.failed + 1u;
    if (!counts || count > UINT16_MAX) {
        count_skipped(&sums.comparison);
        count = 0;
    } else if (status != 0) {
        sums.comparison.failed++;
    } else {
        tinymlaas_module_compare(&sums.comparison, inputs, former, outputs, image, inference->arena);
    }
    sums.version = image->version;
    sums.check = comparison_checksum(&sums);
    lock(agent);
    if (agent->active == inference->slot) {
        agent->comparison = sums.comparison;
        if (count >= FIRST_REPORTED && (count & (count - 1)) == 0) {
            agent->changed = true;
        }
        if (agent->port->retained_comparison != 0) {
            *agent->port->retained_comparison = sums;
        }
    }
    unlock(agent);
    store_outputs(inference, outputs);
    release_former(inference);
    return agent->port->answers_with_former ? 0 : status;
}

#endif
