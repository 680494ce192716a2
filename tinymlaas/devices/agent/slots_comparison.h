/* Runs the former module beside the active one on some real inputs, and keeps counts and sums of their answers.
 *
 * Both modules work in the firmware's arena: side by side if they fit, and else in turn, which only a module without
 * state survives. The end of the arena holds a copy of the inputs, followed by the former module's outputs.
 *
 * Firmware may keep a module's state itself, by feeding an output back into an input. Nobody declares that, so where
 * the sizes allow it the active module's outputs follow too, and stay until the next inference shows whether an input
 * repeats one. The module whose outputs the firmware has not seen then gets its own in that place. */
#ifndef TINYMLAAS_SLOTS_COMPARISON_H
#define TINYMLAAS_SLOTS_COMPARISON_H

#include "agent_inference.h"
#include "agent_part.h"
#include "agent_state.h"

/* Has inferences compare the active module with the former one, if that is whole and takes the same inputs. */
INTERNAL void compare_with_former(struct tinymlaas_agent *agent, bool is_verified);

/* After a reset, takes the retained sums if they are whole and about these modules: the server may not have read
 * them, even if the comparison `has_ended`. */
INTERNAL void resume_comparing(struct tinymlaas_agent *agent, bool has_ended);

/* Ends the comparison, if one runs, and notes the enum tinymlaas_obstacle that is the reason. */
INTERNAL void stop_comparing(struct tinymlaas_agent *agent, uint8_t obstacle);

/* Whether the former module has been run as often as the port allows. */
INTERNAL bool has_compared_enough(const struct tinymlaas_agent *agent);

/* Holds the former module's slot if this inference is one to compare. Successive inputs are alike, so the time
 * between two grows with the count, and 1,024 cover most of a day. */
INTERNAL bool hold_former(struct tinymlaas_inference *inference);

/* Runs the former module, which is held, and leaves the active one ready to run. Returns the copy of inputs and
 * outputs, which `finish_comparison` must then be given, or null. `counts`: the two answers belong in the sums. */
INTERNAL uint8_t *run_former(struct tinymlaas_inference *inference, bool *counts);

/* Counts the two answers; returns the inference's status, which is the former module's if its answer is used.
 * The sums take too long for the lock, so they are added in a copy. */
INTERNAL int32_t finish_comparison(struct tinymlaas_inference *inference, uint8_t *copy, bool counts,
                                   int32_t status);

#endif
