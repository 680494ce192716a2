/* Has the agent's own code compare rows of float outputs, for default_rollouts.py. */
#include <string.h>

#include "module.h"

struct described {
    struct tinymlaas_image image;
    struct tinymlaas_tensor tensors[2];
};

void compare_rows(struct tinymlaas_comparison *comparison, uint32_t meaning, const float *former, const float *values,
                  uint32_t rows, uint32_t width)
{
    struct described module = {
        .image = {.tensors = sizeof module.image, .inputs = 1, .outputs = 1, .unused = (uint8_t)meaning},
        .tensors = {{0}, {.bytes = width * (uint32_t)sizeof(float)}},
    };

    for (; rows > 0; rows--, former += width, values += width) {
        if (tinymlaas_module_finite(&module.image, (const uint8_t *)values)) {
            tinymlaas_module_compare(comparison, 0, &module.image, (const uint8_t *)former, &module.image,
                                     (const uint8_t *)values);
        } else {
            comparison->failed++;
        }
    }
}
