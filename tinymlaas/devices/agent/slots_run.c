/* A part of slots.c; see agent_part.h. */
#include "slots_run.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots_access.h"

#ifdef TINYMLAAS_CAMERA_FRAMES

uint32_t needed_arena_bytes(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image)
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

bool lacks_frame(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image)
{
    const struct tinymlaas_code *code = slots_code(inference->agent->port);

    return tinymlaas_takes_frame(code != 0 ? code->linked : image) && (code != 0 || inference->frame == 0) &&
           needed_arena_bytes(inference, image) > inference->arena_bytes;
}
#endif

int32_t setup_module(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                     uint8_t *arena)
{
    tinymlaas_show_progress();
    return tinymlaas_weights_setup(slots_code(agent->port), image, arena);
}

int32_t run_module(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image,
                   uint8_t *arena)
{
    int32_t status;

    tinymlaas_show_progress();
    status = tinymlaas_run_on_frame(slots_code(inference->agent->port), image, arena, frame_of(inference));
    tinymlaas_show_progress();
    return status;
}

bool is_for_other_code(const struct tinymlaas_port *port, const struct tinymlaas_image *image)
{
    const struct tinymlaas_code *code = slots_code(port);

    return code != 0 && (image->format != TINYMLAAS_FORMAT_OF_WEIGHTS ||
                         memcmp(tinymlaas_weights_of(image)->code_id, tinymlaas_weights_of(code->linked)->code_id,
                                TINYMLAAS_CODE_ID_BYTES) != 0);
}

#endif
