/* Takes a delivered module through its installation, activation and trial. */
#ifndef TINYMLAAS_SLOTS_TRIAL_H
#define TINYMLAAS_SLOTS_TRIAL_H

#include "agent_part.h"
#include "agent_state.h"

/* A reset counts against a module only if the journal shows that the firmware had called it. Threads that infer write
 * no flash, so a hang in the first call leaves the same records as a crash in the firmware's own start-up. The agent
 * therefore gathers that evidence in steps, while a module is tested or on trial:
 *
 *     UNSUSPECTED  a suspicious reset leads to SUSPECTED
 *     SUSPECTED    another leads to HELD_BACK
 *     HELD_BACK    tinymlaas_begin returns false, until a tick has recorded that it was called: REQUESTED.
 *                  A suspicious reset before that cannot be the module's, and leads to UNSUSPECTED
 *     REQUESTED    a suspicious reset is a strike, and leads to SUSPECTED
 *
 * With the port's `crashed`, a reset is suspicious if it is a crash, and SUSPECTED is skipped. A recorded inference is
 * evidence too. Three strikes end the trial: 1 + 3 hangs.
 *
 * Without it, a reset is suspicious if no inference was recorded before it. The device may just have gone to sleep
 * after its request, so the module must run in between, and an inference clears the count. Two strikes end the trial:
 * 2 + 1 + 1 + 1 hangs. */
enum { MAX_STRIKES = 3, MAX_STRIKES_WITHOUT_CRASHED = 2 };

/* A suspended module waits for one start or hour, and for one more with each further strike. */
enum { SECONDS_A_WAIT = 3600 };

/* Whether the port's periodic check of the active module is due. It pauses while a new module is tested. */
INTERNAL bool is_check_due(const struct tinymlaas_agent *agent, uint32_t now);

/* Makes the module that has passed its test the active one: in the journal first, or a reset would undo it. */
INTERNAL void activate(struct tinymlaas_agent *agent);

/* Lets a module that is held back run, once the journal has the firmware's request. */
INTERNAL void record_request(struct tinymlaas_agent *agent);

/* Notes that a start or an hour has passed for a suspended module, and after the last puts it on trial again. */
INTERNAL void count_wait(struct tinymlaas_agent *agent);

/* Confirms the active module, or gives it up for the fault `decision`. The only module may be suspended instead. */
INTERNAL void end_trial(struct tinymlaas_agent *agent, uint8_t decision);

/* At a tick, ends the trial if it is decided, and else records the first good inference since the start. */
INTERNAL void follow_trial(struct tinymlaas_agent *agent);

/* Counts the reset that a self-test has been through. */
INTERNAL void count_reset_in_test(struct tinymlaas_agent *agent, bool crashed, uint32_t version);

/* Counts the reset that the active module has just been through. `must_save`: even if nothing is counted. */
INTERNAL void count_reset(struct tinymlaas_agent *agent, bool crashed, bool must_save);

#endif
