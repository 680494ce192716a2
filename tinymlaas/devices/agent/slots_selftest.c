/* A part of slots.c; see agent_part.h. */
#include "slots_selftest.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include "slots_access.h"
#include "slots_counters.h"
#include "slots_lock.h"
#include "slots_run.h"
#include "slots_sleep.h"
#include "slots_types.h"

void age_calls(struct tinymlaas_agent *agent, uint32_t seconds)
{
    uint32_t left = agent->recent_calls > seconds ? agent->recent_calls - seconds : 0;

    agent->recent_calls = left < MAX_RECENT_CALLS ? left : MAX_RECENT_CALLS;
    agent->test.seconds += seconds;
}

volatile uint32_t tinymlaas_resets_by_updates;

/* Returns where in its arena an inference can test `image` beside the active module, or 0. */
static uint32_t find_test_offset(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image)
{
    const struct tinymlaas_agent *agent = inference->agent;
    uint32_t offset;

    if (agent->active == SLOT_NONE || tinymlaas_is_stateless(image) || frame_of(inference) != 0 ||
        (agent->comparing && agent->port->answers_with_former)) {
        return 0;
    }
    offset = (slots_image(agent, agent->active)->arena_bytes + image->arena_alignment - 1) &
        ~(image->arena_alignment - 1);
    return offset + image->arena_bytes <= inference->arena_bytes ? offset : 0;
}

NOINLINE void discard_state(struct tinymlaas_inference *inference)
{
    tinymlaas_resets_by_updates += inference->version != 0;
    inference->version = 0;
}

NOINLINE static uint32_t digest_arena(const struct tinymlaas_image *image, const uint8_t *arena)
{
    uint32_t whole = image->arena_bytes & ~3u;

    return tinymlaas_digest(digest_words(FIRST_DIGEST, arena, whole), arena + whole, image->arena_bytes - whole);
}

static enum tinymlaas_test_result step_test(struct tinymlaas_inference *inference, const struct tinymlaas_image *image,
                                            uint32_t offset, struct tinymlaas_test_progress *progress)
{
    spoil_frame(inference);
    return tinymlaas_test_on_frame(slots_code(inference->agent->port), image, inference->arena + offset, progress,
                                   frame_of(inference));
}

/* Returns the verdict, which is UNTESTED while inferences remain. */
static uint8_t continue_test(struct tinymlaas_inference *inference, bool may_spread)
{
    struct tinymlaas_agent *agent = inference->agent;
    struct tinymlaas_spread_test *test = &agent->test;
    const struct tinymlaas_image *image = slots_image(agent, agent->receiving);
    uint32_t offset = find_test_offset(inference, image);
    enum tinymlaas_test_result result;

    if (needed_arena_bytes(inference, image) > inference->arena_bytes) {
        return lacks_frame(inference, image) ? UNTESTED : FAILED;
    }
    if (offset == 0) {
        test->has_reset_state = inference->version != 0 && !tinymlaas_is_stateless(image);
        discard_state(inference);
    }
    if (offset == 0 || (test->arena != 0 && test->digest != digest_arena(image, inference->arena + offset))) {
        test->progress.inferences = 0;
        may_spread = false;
    }
    /* After a suspicious reset the active module must not run in between, since it may be what crashes. */
    may_spread = may_spread && agent->recent_calls >= FREQUENT_CALLS && test->seconds <= MAX_TEST_SECONDS &&
                 agent->tries <= 1;
    inference->has_former = false;
    do {
        result = step_test(inference, image, offset, &test->progress);
    } while (result == TINYMLAAS_TEST_UNFINISHED && !may_spread);
    if (result != TINYMLAAS_TEST_UNFINISHED) {
        agent->idle_calls = 0;
        test->version = image->version;
        return result == TINYMLAAS_TEST_PASSED ? PASSED : FAILED;
    }
    test->arena = inference->arena;
    test->digest = digest_arena(image, inference->arena + offset);
    test->other_calls = 0;
    return UNTESTED;
}

bool test_active_module(struct tinymlaas_inference *inference)
{
    struct tinymlaas_agent *agent = inference->agent;
    struct tinymlaas_test_progress progress;
    enum tinymlaas_test_result result = TINYMLAAS_TEST_UNFINISHED;

    if (!agent->is_untested || inference->slot != agent->active) {
        return true;
    }
    progress.inferences = 0;
    while (result == TINYMLAAS_TEST_UNFINISHED && agent->decision != TINYMLAAS_FAILED_SELFTEST) {
        result = step_test(inference, inference->image, 0, &progress);
    }
    lock(agent);
    if (inference->slot == agent->active) {
        agent->is_untested = result != TINYMLAAS_TEST_PASSED;
        if (agent->is_untested) {
            agent->decision = TINYMLAAS_FAILED_SELFTEST;
        }
    }
    unlock(agent);
    return result == TINYMLAAS_TEST_PASSED;
}

void test_if_due(struct tinymlaas_inference *inference, bool may_spread)
{
    struct tinymlaas_agent *agent = inference->agent;
    struct tinymlaas_spread_test *test = &agent->test;
    bool due;

    lock(agent);
    due = agent->trial && agent->verdict == UNTESTED &&
          (test->arena == 0 || test->arena == inference->arena || agent->recent_calls < FREQUENT_CALLS ||
           ++test->other_calls > MAX_RECENT_CALLS);
    if (due) {
        agent->verdict = TESTING;
        invalidate_state(agent);
    }
    unlock(agent);
    if (due) { /* nobody changes its slot until there is a verdict */
        uint8_t verdict = continue_test(inference, may_spread);

        lock(agent);
        agent->verdict = verdict;
        unlock(agent);
    }
}

#endif
