/* Decides what runs an image: its own code, or the firmware's if the port has `code`. A part of slots.c.
 *
 * Without TINYMLAAS_WEIGHTS_ONLY `slots_code` is a constant, and the compiler leaves out all that depends on it. */
#ifndef TINYMLAAS_SLOTS_RUN_H
#define TINYMLAAS_SLOTS_RUN_H

#include <string.h>

#include "slots_types.h"

static inline int32_t setup_module(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                                   uint8_t *arena)
{
    tinymlaas_show_progress();
    return tinymlaas_weights_setup(slots_code(agent->port), image, arena);
}

static inline int32_t run_module(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                                 uint8_t *arena)
{
    int32_t status;

    tinymlaas_show_progress();
    status = tinymlaas_weights_run(slots_code(agent->port), image, arena);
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
