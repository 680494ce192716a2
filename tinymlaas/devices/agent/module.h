/* Runs a module from its image, in place. The image's format is in docs/image-format.md. */
#ifndef TINYMLAAS_MODULE_H
#define TINYMLAAS_MODULE_H

#include <stdbool.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* An image as it lies in memory, at a multiple of 16. Numbers are little-endian, as the cores are. */
struct tinymlaas_image {
    uint8_t signature[64];
    uint8_t magic[4];
    uint16_t format, header_bytes;
    uint32_t bytes, address, setup, run, version;
    uint32_t arena_bytes, arena_alignment, stack_bytes;
    uint32_t tensors;
    uint16_t inputs, outputs;
    uint32_t selftest, reserved;
    char core[16];
    uint8_t fpu, mve, dsp, unused;
    char name[32];
    uint8_t model_digest[32], content_digest[32], padding[4];
};

enum tinymlaas_type {
    TINYMLAAS_FLOAT32,
    TINYMLAAS_INT8,
    TINYMLAAS_UINT8,
    TINYMLAAS_INT16,
    TINYMLAAS_INT32,
    TINYMLAAS_INT64,
    TINYMLAAS_FLOAT16,
    TINYMLAAS_BOOL
};

/* An input or output: where it lies in the arena. A quantised q stands for (q - zero_point) * scale. */
struct tinymlaas_tensor {
    uint32_t offset, bytes, type;
    float scale;
    int32_t zero_point;
};

/* Inputs first, then outputs. */
static inline const struct tinymlaas_tensor *tinymlaas_tensors(const struct tinymlaas_image *image)
{
    return (const struct tinymlaas_tensor *)((const uint8_t *)image + image->tensors);
}

/* Prepares an arena: once, before the first inference in it. Returns 0 if all is well. */
int32_t tinymlaas_module_setup(const struct tinymlaas_image *image, uint8_t *arena);

/* One inference: write every input before it, read the outputs after it. Returns 0 if all is well. */
int32_t tinymlaas_module_run(const struct tinymlaas_image *image, uint8_t *arena);

/* Runs the inputs that the image has been tested with, and tells whether the outputs are right. */
bool tinymlaas_module_selftest(const struct tinymlaas_image *image, uint8_t *arena);

#ifdef __cplusplus
}
#endif

#endif
