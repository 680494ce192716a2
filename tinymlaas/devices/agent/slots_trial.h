/* Takes a delivered module through its installation, activation and trial. */
#ifndef TINYMLAAS_SLOTS_TRIAL_H
#define TINYMLAAS_SLOTS_TRIAL_H

#include "agent_part.h"
#include "agent_state.h"

/* A reset is suspicious if the port's `crashed` says so, or without it, if no good inference was recorded since the
 * last start. The third one discards a module in its self-test, and on trial brings the former module back. If there
 * is none, and the port has `crashed`, the module is paused. docs/reference/agent-port.md has the whole rule. */

/* Whether the port's periodic check of the active module is due. It pauses while a new module is tested. */
INTERNAL bool is_check_due(const struct tinymlaas_agent *agent, uint32_t now);

/* Makes the module that has passed its test the active one: in the journal first, or a reset would undo it. */
INTERNAL void activate(struct tinymlaas_agent *agent);

/* Whether the suspended module has waited long enough. `clock` is what the port's clock has just read. */
INTERNAL bool is_suspension_over(const struct tinymlaas_agent *agent, uint32_t clock);

/* Lets the suspended module run again. */
INTERNAL void resume_module(struct tinymlaas_agent *agent);

/* Confirms the active module, or gives it up for the fault `decision`. The only module may be suspended instead. */
INTERNAL void end_trial(struct tinymlaas_agent *agent, uint8_t decision);

/* At a tick, ends the trial if it is decided, and else records the first good inference since the start. */
INTERNAL void follow_trial(struct tinymlaas_agent *agent);

/* Counts the reset that a self-test has been through. */
INTERNAL void count_reset_in_test(struct tinymlaas_agent *agent, bool crashed, uint32_t version);

/* Counts the reset that the active module has just been through. `must_save`: even if nothing is counted. */
INTERNAL void count_reset(struct tinymlaas_agent *agent, bool crashed, bool must_save);

#endif
