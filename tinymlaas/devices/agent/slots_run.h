/* Decides what runs an image: its own code, or the firmware's if the port has `code`. A part of slots.c.
 *
 * Without TINYMLAAS_WEIGHTS_ONLY `slots_code` is a constant, and the compiler leaves out all that depends on it. */
#ifndef TINYMLAAS_SLOTS_RUN_H
#define TINYMLAAS_SLOTS_RUN_H

#include <string.h>

#include "slots_types.h"

#ifdef TINYMLAAS_CAMERA_FRAMES
#define frame_of(inference) ((inference)->frame)
#define spoil_frame(inference) ((inference)->has_spoiled_frame = true)

/* Returns how much of an inference's arena an image needs: more than all of it, if it cannot take the frame. */
static uint32_t needed_arena_bytes(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image)
{
    const struct tinymlaas_code *code = slots_code(inference->agent->port);
    const struct tinymlaas_tensor *input = tinymlaas_tensors(image);

    if (inference->frame == 0) {
        return image->arena_bytes;
    }
    if (!tinymlaas_takes_frame(code != 0 ? code->linked : image) || input->bytes > inference->frame_bytes) {
        return inference->arena_bytes + 1;
    }
    return input->offset;
}

/* Whether an image's test must wait for a call that brings a whole frame. */
static inline bool lacks_frame(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image)
{
    const struct tinymlaas_code *code = slots_code(inference->agent->port);

    return tinymlaas_takes_frame(code != 0 ? code->linked : image) && (code != 0 || inference->frame == 0) &&
           needed_arena_bytes(inference, image) > inference->arena_bytes;
}
#else
#define frame_of(inference) ((uint8_t *)0)
#define spoil_frame(inference) ((void)0)
#define needed_arena_bytes(inference, image) ((image)->arena_bytes)
#define lacks_frame(inference, image) false
#endif

static inline int32_t setup_module(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                                   uint8_t *arena)
{
    tinymlaas_show_progress();
    return tinymlaas_weights_setup(slots_code(agent->port), image, arena);
}

static inline int32_t run_module(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image,
                                 uint8_t *arena)
{
    int32_t status;

    tinymlaas_show_progress();
    status = tinymlaas_run_on_frame(slots_code(inference->agent->port), image, arena, frame_of(inference));
    tinymlaas_show_progress();
    return status;
}

/* Whether the firmware has code, and the image is anything but weights for it. */
static inline bool is_for_other_code(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    const struct tinymlaas_code *code = slots_code(port);

    return code != 0 && (image->format != TINYMLAAS_FORMAT_OF_WEIGHTS ||
                         memcmp(tinymlaas_weights_of(image)->code_id, tinymlaas_weights_of(code->linked)->code_id,
                                TINYMLAAS_CODE_ID_BYTES) != 0);
}

#endif
