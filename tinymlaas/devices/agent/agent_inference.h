/* What a thread that infers calls, with any transport. Include agent.h for it. */
#ifndef TINYMLAAS_AGENT_INFERENCE_H
#define TINYMLAAS_AGENT_INFERENCE_H

#include "agent_state.h"

#ifdef __cplusplus
extern "C" {
#endif

/* For a thread that infers, with an arena of its own:
 *
 *     static _Alignas(16) uint8_t memory[ARENA_BYTES];
 *     struct tinymlaas_inference inference = {&agent, memory, sizeof memory};
 *
 *     if (tinymlaas_begin(&inference)) {
 *         if (tinymlaas_quantise(&inference, 0, 0, samples, SAMPLES) && tinymlaas_run(&inference) == 0 &&
 *             tinymlaas_dequantise(&inference, 0, 0, scores, CLASSES)) { use(scores); }
 *         tinymlaas_end(&inference);
 *     }
 *
 * Between begin and end the module stays what and where it is. A new one is tested in `begin`, if possible
 * by one inference in each call. */
struct tinymlaas_inference {
    struct tinymlaas_agent *agent;
    uint8_t *arena;
    uint32_t arena_bytes;
    const struct tinymlaas_image *image; /* between begin and end */
    uint32_t version;                    /* of the module that the arena was set up for */
    uint8_t slot;
    bool has_former; /* the former module is set up in the rest of the arena */
#ifdef TINYMLAAS_WEIGHTS_ONLY
    uint8_t former_slot; /* while it is compared */
#endif
    bool has_bad_reading; /* the module's state may hold one */
    bool needs_setup;     /* that reading has spoiled the state */
    bool is_idle;         /* tinymlaas_run has not been called since tinymlaas_begin */
    /* For the firmware: the module's state and a stream's window are empty, as after a start or an update.
     * tinymlaas_begin sets it, and the tinymlaas_end after the next run clears it. */
    bool state_was_reset;
#ifdef TINYMLAAS_CAMERA_FRAMES
    bool has_spoiled_frame; /* by a self-test */
    uint8_t *frame;         /* between tinymlaas_begin_frame and tinymlaas_end */
    uint32_t frame_bytes;
#endif
};

/* Changes when an update resets the state of any inference. A module's detector has no inference to ask, so it reads
 * this if its header is included after this one. */
extern volatile uint32_t tinymlaas_resets_by_updates;
#define TINYMLAAS_COUNTS_RESETS /* earlier agents do not */

bool tinymlaas_begin(struct tinymlaas_inference *inference);
void tinymlaas_end(struct tinymlaas_inference *inference);

#ifdef TINYMLAAS_CAMERA_FRAMES
/* Like tinymlaas_begin, but input 0 is a driver's `frame`, and the arena needs no room for it. The camera must not
 * write to the frame before tinymlaas_end. A self-test overwrites it: the result is then false, so take the next. */
bool tinymlaas_begin_frame(struct tinymlaas_inference *inference, void *frame, uint32_t frame_bytes);
#endif

static inline void *tinymlaas_input(struct tinymlaas_inference *inference, uint32_t index)
{
#ifdef TINYMLAAS_CAMERA_FRAMES
    if (index == 0 && inference->frame != 0) {
        return inference->frame;
    }
#endif
    return inference->arena + tinymlaas_tensors(inference->image)[index].offset;
}

#define TINYMLAAS_NOT_FINITE (-1000) /* from tinymlaas_run: NaN or infinity has left it without an answer */

/* Runs the module, and counts the inference. Returns 0 if all is well.
 * For a while after an update, it runs the former module too, in what is left of the arena. */
int32_t tinymlaas_run(struct tinymlaas_inference *inference);

/* End the trial of the module that `inference` used last, at the next tick: it stays, or the former one returns.
 * Neither does anything to a module that is not on trial. */
void tinymlaas_confirm(const struct tinymlaas_inference *inference);
void tinymlaas_reject(const struct tinymlaas_inference *inference);

static inline const void *tinymlaas_output(struct tinymlaas_inference *inference, uint32_t index)
{
    return tinymlaas_input(inference, inference->image->inputs + index);
}

#ifdef __cplusplus
}
#endif

#endif
