#include "module.h"

#include <string.h>

typedef int32_t function(uint8_t *arena);

static int32_t call(const struct tinymlaas_image *image, uint32_t offset, uint8_t *arena)
{
    return ((function *)((uintptr_t)image + offset))(arena);
}

int32_t tinymlaas_module_setup(const struct tinymlaas_image *image, uint8_t *arena)
{
    return call(image, image->setup, arena);
}

int32_t tinymlaas_module_run(const struct tinymlaas_image *image, uint8_t *arena)
{
    return call(image, image->run, arena);
}

/* Fills a tensor with what the seed gives (`drawn` in workers/build/device_image.py). */
static uint32_t draw(const struct tinymlaas_tensor *tensor, uint8_t *arena, uint32_t word)
{
    static const uint8_t SIZES[] = {4, 1, 1, 2, 4, 8, 2, 1};
    uint8_t *to = arena + tensor->offset, *end = to + tensor->bytes;

    for (; to < end; to += SIZES[tensor->type]) {
        uint64_t value;
        word ^= word << 13; /* Marsaglia's xorshift32 */
        word ^= word >> 17;
        word ^= word << 5;
        switch (tensor->type) {
        case TINYMLAAS_FLOAT32: { /* from -1 to 1 */
            float number = (float)((int32_t)word >> 8) / 8388608.0f;
            uint32_t bits;
            memcpy(&bits, &number, sizeof bits);
            value = bits;
            break;
        }
        case TINYMLAAS_FLOAT16: /* from 1 to 2 */
            value = word >> 22 | 0x3c00;
            break;
        case TINYMLAAS_INT16:
            value = word >> 16;
            break;
        case TINYMLAAS_INT32:
        case TINYMLAAS_INT64: /* mostly indices or counts */
            value = word >> 30;
            break;
        case TINYMLAAS_BOOL:
            value = word >> 31;
            break;
        default:
            value = word >> 24;
        }
        memcpy(to, &value, SIZES[tensor->type]);
    }
    return word;
}

/* Whether floats are within `tolerance` of the expected ones, as a share of these' range. */
static bool near(const uint8_t *found, const uint8_t *expected, uint32_t bytes, float tolerance)
{
    float least = 0, most = 0, worst = 0;

    for (uint32_t i = 0; i < bytes; i += sizeof(float)) {
        float a, b, off;
        memcpy(&a, found + i, sizeof a);
        memcpy(&b, expected + i, sizeof b);
        off = a < b ? b - a : a - b;
        if (off != off) {
            return false;
        }
        worst = off > worst ? off : worst;
        least = b < least ? b : least;
        most = b > most ? b : most;
    }
    return worst <= tolerance * (most - least);
}

bool tinymlaas_module_selftest(const struct tinymlaas_image *image, uint8_t *arena)
{
    const struct tinymlaas_tensor *tensor = tinymlaas_tensors(image), *outputs = tensor + image->inputs;
    const uint8_t *expected = (const uint8_t *)image + image->selftest;
    uint32_t seed;
    float tolerance;

    memcpy(&seed, expected, sizeof seed);
    memcpy(&tolerance, expected + sizeof seed, sizeof tolerance);
    expected += sizeof seed + sizeof tolerance;
    if (tinymlaas_module_setup(image, arena) != 0) {
        return false;
    }
    for (; tensor < outputs; tensor++) {
        seed = draw(tensor, arena, seed);
    }
    if (tinymlaas_module_run(image, arena) != 0) {
        return false;
    }
    for (; tensor < outputs + image->outputs; tensor++) {
        const uint8_t *found = arena + tensor->offset;
        if (memcmp(found, expected, tensor->bytes) != 0 &&
            (tensor->type != TINYMLAAS_FLOAT32 || !near(found, expected, tensor->bytes, tolerance))) {
            return false;
        }
        expected += tensor->bytes;
    }
    return true;
}
