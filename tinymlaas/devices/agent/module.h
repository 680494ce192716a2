/* Runs a module from its image, in place. The image's format is in docs/reference/device-image-format.md. */
#ifndef TINYMLAAS_MODULE_H
#define TINYMLAAS_MODULE_H

#include <stdbool.h>
#include <stdint.h>

#include "agent_options.h"
#include "agent_watchdog.h"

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
    uint32_t selftest, reserved; /* the last keeps its name, and is read by tinymlaas_is_stateless */
    char core[16];
    uint8_t fpu, mve, dsp, unused; /* the last keeps its name, and is read by tinymlaas_meaning_of */
    char name[32];
    uint8_t model_digest[32], content_digest[32], padding[4]; /* the last: a self-test's inferences, for weights */
};

enum tinymlaas_meaning {
    TINYMLAAS_UNSTATED,
    TINYMLAAS_PROBABILITIES,
    TINYMLAAS_LOGITS,
    TINYMLAAS_CLASS,
    TINYMLAAS_SCORE,
    TINYMLAAS_VALUES,
    TINYMLAAS_BOXES,
    TINYMLAAS_RECONSTRUCTION
};

/* Returns what the first output means: an enum tinymlaas_meaning, or a higher number in a newer image. */
static inline uint32_t tinymlaas_meaning_of(const struct tinymlaas_image *image)
{
    return image->unused;
}

/* Whether the image says that its module keeps nothing from one inference to the next. */
static inline bool tinymlaas_is_stateless(const struct tinymlaas_image *image)
{
    return (image->reserved & 0x100) != 0;
}

/* Whether the only input is a camera's frame that ends the arena, and that the module can also read elsewhere. */
static inline bool tinymlaas_takes_frame(const struct tinymlaas_image *image)
{
    return (image->reserved & 0x400) != 0;
}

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
    return (const struct tinymlaas_tensor *)(const void *)((const uint8_t *)image + image->tensors);
}

/* The next three are for images that hold code; with weights, the first two return -1. */

/* Prepares an arena: once, before the first inference in it. Returns 0 if all is well. */
int32_t tinymlaas_module_setup(const struct tinymlaas_image *image, uint8_t *arena);

/* One inference: write every input before it, read the outputs after it. Returns 0 if all is well. */
int32_t tinymlaas_module_run(const struct tinymlaas_image *image, uint8_t *arena);

/* Runs the inputs that the image has been tested with, and tells whether the outputs are right. */
bool tinymlaas_module_selftest(const struct tinymlaas_image *image, uint8_t *arena);

/* Writes the inputs and outputs as "float32[64],int8[3]->float32[24]", as far as `size` bytes go and with no zero
 * at the end; returns the whole length. `digest`, unless null, gets tinymlaas_digest of the whole text. */
uint32_t tinymlaas_module_interface(const struct tinymlaas_image *image, char *text, uint32_t size, uint32_t *digest);

/* Adds bytes to a digest that began as TINYMLAAS_DIGEST (FNV-1a). It tells things apart, and proves nothing. */
#define TINYMLAAS_DIGEST 2166136261u
uint32_t tinymlaas_digest(uint32_t digest, const void *data, uint32_t bytes);

/* Why the former module is not compared with the active one, or not to the end. */
enum tinymlaas_obstacle {
    TINYMLAAS_NO_OBSTACLE,
    TINYMLAAS_OBSTACLE_PORT,      /* it has TINYMLAAS_NO_COMPARISON */
    TINYMLAAS_OBSTACLE_NO_FORMER, /* there was none, or it is damaged */
    TINYMLAAS_OBSTACLE_INTERFACE, /* the two have other inputs or outputs */
    TINYMLAAS_OBSTACLE_ARENA,     /* it has no room for both */
    TINYMLAAS_OBSTACLE_CRASH,
    TINYMLAAS_OBSTACLE_RESETS, /* each loses the counts, or the 255th has ended it */
    TINYMLAAS_OBSTACLE_UPDATE, /* another image, or a key list */
    TINYMLAAS_OBSTACLE_STATE   /* a reset has lost the outputs that the firmware may feed back */
};

/* What a module has done on a device; sent as it lies in memory. A histogram is halved when one of its bins fills. */
struct tinymlaas_counters {
    uint32_t version, inferences, errors, saturated, mean_microseconds, most_microseconds;
    uint8_t resets, crashes;
    /* It keeps its name. The low byte is an enum tinymlaas_obstacle, and the high one the share of the mean time that
     * went into comparing, in 256ths. */
    uint16_t unused;
    uint16_t classes[16];   /* the largest element of the first output, modulo 16 */
    uint16_t confidence[8]; /* its probability, in eighths */
    uint32_t series;        /* a random number, drawn whenever the counts begin at 0 */
    uint32_t meaning;       /* of the first output, as the image states it */
};

/* Whether an input has a float that is not finite, or more than a sixteenth of its quantised values at a limit of
 * their type that is not the zero point. */
bool tinymlaas_module_saturated(const struct tinymlaas_image *image, const uint8_t *arena);

#ifdef TINYMLAAS_CAMERA_FRAMES
/* The same for one quantised tensor, whose `elements` need not lie in an arena. */
bool tinymlaas_is_clipped(const struct tinymlaas_tensor *tensor, const uint8_t *elements);
#endif

/* Whether an input has a float that no sensor gives: one that is not finite, or of at least 2^50. */
bool tinymlaas_module_has_bad_input(const struct tinymlaas_image *image, const uint8_t *arena);

/* Whether no output has a float that is infinite or not a number. */
bool tinymlaas_module_finite(const struct tinymlaas_image *image, const uint8_t *arena);

/* Returns the class that the first output stands for, and its confidence in eighths; for logits, that is their
 * softmax, and a single one means class 1 above 0. Another single number is a label if the image says so or it is a
 * wide integer, and else the probability of class 1. */
uint32_t tinymlaas_module_class(const struct tinymlaas_image *image, const uint8_t *arena, uint32_t *eighths);

/* Copies all inputs, or all `outputs`, one after the other to `packed`, unless that is null; returns their bytes. */
uint32_t tinymlaas_module_pack(const struct tinymlaas_image *image, bool outputs, const uint8_t *arena, uint8_t *packed);

/* Puts what was packed for `source` into the arena of an image with the same interface, by that image's scales. */
void tinymlaas_module_unpack(const struct tinymlaas_image *source, bool outputs, const uint8_t *packed,
                             const struct tinymlaas_image *image, uint8_t *arena);

/* Whether an image has several inputs, of which one has the type and size of an output. */
bool tinymlaas_module_may_feed_back(const struct tinymlaas_image *image);

/* Finds the `inputs` that repeat one of the last outputs that the firmware has `seen`; both are packed for `image`.
 * The module `other` gets its `own` last output in their place: in its `arena`, or if that is null in `inputs`.
 * Returns whether there are any. */
bool tinymlaas_module_feed_back(const struct tinymlaas_image *image, uint8_t *inputs, const uint8_t *seen,
                                const struct tinymlaas_image *other, const uint8_t *own, uint8_t *arena);

enum tinymlaas_comparing { TINYMLAAS_NOT_COMPARING, TINYMLAAS_COMPARING, TINYMLAAS_NO_ROOM_TO_COMPARE };
#define TINYMLAAS_FEEDS_BACK 4 /* added to that once the firmware has fed an output back into an input */

/* How the first outputs of the active and the `former` module differ on the same inputs; sent as it lies in memory. */
struct tinymlaas_comparison {
    uint32_t former;   /* its version */
    uint16_t series;   /* another number whenever the counts begin at 0 */
    uint16_t compared; /* inputs that both have answered */
    uint16_t skipped;  /* those that repeat the last, or on which the former module fails */
    uint16_t failed;   /* those on which only the active module fails */
    uint16_t changed;  /* those that get another class */
    uint8_t state;     /* in a report: an enum tinymlaas_comparing */
    uint8_t elements;  /* of the output, up to 255 */
    float step;        /* the former output's scale */
    /* Where the former module gives its class at least 3/4: that class, the active module's, and the class if they
     * agree; modulo 16. */
    uint16_t former_classes[16], classes[16], kept[16];
    /* Element n counts in row n modulo 4. Of a reconstruction, the sum of squared errors is the only element. */
    struct tinymlaas_moments {
        float former_mean, former_variance, mean, variance, squared_difference;
    } values[4];
};

/* Adds the answer in the arena of `image` to a comparison. `inputs` are packed for `image`, `outputs` for `former`. */
void tinymlaas_module_compare(struct tinymlaas_comparison *comparison, const uint8_t *inputs,
                              const struct tinymlaas_image *former, const uint8_t *outputs,
                              const struct tinymlaas_image *image, const uint8_t *arena);

#ifdef __cplusplus
}
#endif

#endif
