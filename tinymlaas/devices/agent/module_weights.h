/* Images that hold only weights, for code that is linked into the firmware.
 *
 * The agent takes them if it is compiled with TINYMLAAS_WEIGHTS_ONLY, and its port has `code`. */
#ifndef TINYMLAAS_MODULE_WEIGHTS_H
#define TINYMLAAS_MODULE_WEIGHTS_H

#include <string.h>

#include "module.h"

#ifdef __cplusplus
extern "C" {
#endif

#define TINYMLAAS_FORMAT_OF_WEIGHTS 2
#define TINYMLAAS_CODE_ID_BYTES 32
#define TINYMLAAS_LINKED 1u /* the version of the weights that are linked in; all others have a higher one */

/* What follows the header of such an image. Offsets count from the start of the image. */
struct tinymlaas_weights {
    uint8_t code_id[TINYMLAAS_CODE_ID_BYTES];
    uint32_t class_names, class_count, thresholds, threshold_count;
};

struct tinymlaas_agent;

/* An updatable module in the firmware. `tinymlaas agent --for` writes it, as NAME_code. */
struct tinymlaas_code {
    const struct tinymlaas_image *linked; /* describes the linked weights: an image without constants or self-test */
    int32_t (*setup)(uint8_t *arena, const uint8_t *constants);
    int32_t (*run)(uint8_t *arena, const uint8_t *constants);
    struct tinymlaas_agent *volatile *agent; /* set when the agent has started, for TFLM's interface; or null */
};

#define TINYMLAAS_CODE_HAS_AGENT /* earlier agents lack that field */

enum tinymlaas_threshold_index {
    TINYMLAAS_ANOMALY_THRESHOLD,
    TINYMLAAS_DECISION_THRESHOLD,
    TINYMLAAS_DETECTOR_THRESHOLD
};

static inline const struct tinymlaas_weights *tinymlaas_weights_of(const struct tinymlaas_image *image)
{
    return (const struct tinymlaas_weights *)(const void *)(image + 1);
}

/* Returns what the functions of struct tinymlaas_code take: null stands for the linked constants. */
static inline const uint8_t *tinymlaas_constants(const struct tinymlaas_image *image)
{
    return image->setup != 0 ? (const uint8_t *)image + image->setup : 0;
}

/* Returns the name of a class in UTF-8, or null if the image has none. It is valid until tinymlaas_end. */
static inline const char *tinymlaas_class_name(const struct tinymlaas_image *image, uint32_t index)
{
    const char *name;

    if (image->format != TINYMLAAS_FORMAT_OF_WEIGHTS || index >= tinymlaas_weights_of(image)->class_count) {
        return 0;
    }
    for (name = (const char *)image + tinymlaas_weights_of(image)->class_names; index > 0; index--) {
        name += strlen(name) + 1;
    }
    return name;
}

/* Reads the threshold with this enum tinymlaas_threshold_index. Returns false, and leaves `value`, if there is none. */
static inline bool tinymlaas_threshold(const struct tinymlaas_image *image, uint32_t index, float *value)
{
    uint32_t bits;

    if (image->format != TINYMLAAS_FORMAT_OF_WEIGHTS || index >= tinymlaas_weights_of(image)->threshold_count) {
        return false;
    }
    memcpy(&bits, (const uint8_t *)image + tinymlaas_weights_of(image)->thresholds + index * sizeof bits, sizeof bits);
    if ((bits & 0x7fffffffu) > 0x7f800000u) { /* NaN, which -ffast-math would not find by a comparison */
        return false;
    }
    memcpy(value, &bits, sizeof bits);
    return true;
}

/* How far a self-test has come. To begin one, set `inferences` to 0. */
struct tinymlaas_test_progress {
    uint32_t inferences, seed;
    const uint8_t *next; /* call of the test sequence */
};

enum tinymlaas_test_result { TINYMLAAS_TEST_UNFINISHED, TINYMLAAS_TEST_PASSED, TINYMLAAS_TEST_FAILED };

/* Runs the next inference of a self-test. `code` is null for an image that holds its own. */
enum tinymlaas_test_result tinymlaas_selftest_step(const struct tinymlaas_code *code, const struct tinymlaas_image *image,
                                                   uint8_t *arena, struct tinymlaas_test_progress *progress);

#ifdef TINYMLAAS_CAMERA_FRAMES
/* A run and a step of the self-test, with input 0 in `frame` unless that is null. The test overwrites the frame. */
int32_t tinymlaas_run_on_frame(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena,
                               const uint8_t *frame);
enum tinymlaas_test_result tinymlaas_test_on_frame(const struct tinymlaas_code *code, const struct tinymlaas_image *image,
                                                   uint8_t *arena, struct tinymlaas_test_progress *progress,
                                                   uint8_t *frame);
#else
#define tinymlaas_run_on_frame(code, image, arena, frame) tinymlaas_weights_run(code, image, arena)
#define tinymlaas_test_on_frame(code, image, arena, progress, frame) tinymlaas_selftest_step(code, image, arena, progress)
#endif

#ifdef TINYMLAAS_WEIGHTS_ONLY
/* Like tinymlaas_module_setup, _run and _selftest, for weights that belong to `code`. Their test may take several
 * inferences. If `code` is null, the image's own code runs. */
int32_t tinymlaas_weights_setup(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena);
int32_t tinymlaas_weights_run(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena);
bool tinymlaas_weights_selftest(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena);
#else
#define tinymlaas_weights_setup(code, image, arena) ((void)(code), tinymlaas_module_setup(image, arena))
#define tinymlaas_weights_run(code, image, arena) ((void)(code), tinymlaas_module_run(image, arena))
#endif

#ifdef __cplusplus
}
#endif

#endif
