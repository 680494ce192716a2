/* Tests a new module: one inference at each tinymlaas_begin, beside the active module, or else all at once.
 *
 * Between two calls the test is due as if it had not begun. A digest shows whether its arena is still as it was. */
#ifndef TINYMLAAS_SLOTS_SELFTEST_H
#define TINYMLAAS_SLOTS_SELFTEST_H

#include "agent_inference.h"
#include "agent_part.h"
#include "agent_state.h"

/* Each begin adds one to `recent_calls`, and each second takes one away. */
enum { FREQUENT_CALLS = 8, MAX_RECENT_CALLS = 255, TICKS_A_SECOND = 256 };
enum { MAX_TEST_SECONDS = 600 }; /* a rollout waits for 900 by default */

/* Notes that so many `seconds` have passed. */
INTERNAL void age_calls(struct tinymlaas_agent *agent, uint32_t seconds);

/* Has an inference set its module up again, because of an update. */
INTERNAL void discard_state(struct tinymlaas_inference *inference);

/* Tests the module that an inference holds, if that is due. Returns whether it may answer. */
INTERNAL bool test_active_module(struct tinymlaas_inference *inference);

/* Works on the test, if one is due. It stays with the thread that began it, unless that has stopped calling. */
INTERNAL void test_if_due(struct tinymlaas_inference *inference, bool may_spread);

#endif
