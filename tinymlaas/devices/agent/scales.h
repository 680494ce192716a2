/* Real numbers in, real numbers out, by the scale and zero point of the module that runs. agent.h includes it.
 *
 * Training a quantised model again changes its scales, so the same bytes then stand for other numbers. The agent
 * notes which inputs and outputs go through these functions, and only those may change their scale in an update.
 * Call them between tinymlaas_begin and tinymlaas_end. They are inline, so firmware pays only for what it calls. */
#ifndef TINYMLAAS_SCALES_H
#define TINYMLAAS_SCALES_H

#include <string.h>

#include "agent_inference.h"
#include "tinymlaas_bridge.h"

/* Returns the bit of a tensor, counted from the first input, in `scaled` of the agent. The last bit has all others. */
static inline uint32_t tinymlaas_scaled_bit(uint32_t tensor)
{
    return (uint32_t)1 << (tensor < 30 ? tensor : 30);
}

/* Returns the size of a tensor's elements, or 0 if it lacks those that are asked for or cannot be converted. */
static inline uint32_t tinymlaas_scaled_size(struct tinymlaas_inference *inference, uint32_t tensor, uint32_t first,
                                             uint32_t count)
{
    const struct tinymlaas_tensor *description = tinymlaas_tensors(inference->image) + tensor;
    uint32_t type = description->type, size = type == TINYMLAAS_INT8 || type == TINYMLAAS_UINT8 ? 1 : 4;

    size = type == TINYMLAAS_INT16 ? 2 : size;
    if (type > TINYMLAAS_INT32 || first > description->bytes / size || count > description->bytes / size - first) {
        return 0;
    }
    /* If two threads do this at once and one bit is lost, the next inference sets it again. */
    if ((inference->agent->scaled & tinymlaas_scaled_bit(tensor)) == 0) {
        inference->agent->scaled |= tinymlaas_scaled_bit(tensor);
        inference->agent->changed = true;
    }
    return size;
}

/* Writes `count` real numbers into input `index`, from its element `first` on. As in a module's own header, halves
 * round away from zero, what is out of range saturates, and NaN counts as 0. A float32 input gets them unchanged.
 * Returns false, and writes nothing, unless the input has these elements and is float32, int8, uint8 or int16. */
static inline bool tinymlaas_quantise(struct tinymlaas_inference *inference, uint32_t index, uint32_t first,
                                      const float *values, uint32_t count)
{
    const struct tinymlaas_tensor *tensor;
    uint32_t size;
    int32_t max_element, min_element;
    uint8_t *to;

    if (index >= inference->image->inputs) {
        return false;
    }
    tensor = tinymlaas_tensors(inference->image) + index;
    size = tensor->type == TINYMLAAS_INT32 ? 0 : tinymlaas_scaled_size(inference, index, first, count);
    if (size == 0) {
        return false;
    }
    to = (uint8_t *)tinymlaas_input(inference, index) + first * size;
    if (tensor->type == TINYMLAAS_FLOAT32) {
        memcpy(to, values, count * size);
        return true;
    }
    max_element = tensor->type == TINYMLAAS_INT8 ? INT8_MAX : tensor->type == TINYMLAAS_UINT8 ? UINT8_MAX : INT16_MAX;
    min_element = tensor->type == TINYMLAAS_UINT8 ? 0 : -max_element - 1;
    for (; count > 0; count--, values++, to += size) {
        float steps = tensor->scale > 0.0f ? *values / tensor->scale : *values;
        int32_t element = tensor->zero_point;
#if defined(__FINITE_MATH_ONLY__) && __FINITE_MATH_ONLY__ /* only its bits then show a NaN */
        volatile union { float real; uint32_t bits; } number = {*values};

        steps = (number.bits & 0x7fffffffu) > 0x7f800000u ? 0.0f : steps;
#endif

        if (steps >= (float)(max_element - tensor->zero_point)) {
            element = max_element;
        } else if (steps > (float)(min_element - tensor->zero_point)) {
            float rest = steps - (float)(int32_t)steps;
            element += (int32_t)steps + (rest >= 0.5f) - (rest <= -0.5f);
        } else if (steps <= (float)(min_element - tensor->zero_point)) {
            element = min_element;
        }
        memcpy(to, &element, size); /* its low bytes, as the cores are little-endian */
    }
    return true;
}

/* Like tinymlaas_quantise for input 0, but also right if a sensor's axes have different steps, as an accelerometer's
 * and a gyroscope's do: tinymlaas_quantise then takes counts. `first` and `count` are elements, not whole readings.
 * It also returns false for an image that is too old to hold the steps: make that image again. */
static inline bool tinymlaas_quantise_readings(struct tinymlaas_inference *inference, uint32_t first,
                                               const float *values, uint32_t count)
{
    const struct tinymlaas_image *image = inference->image;
    const struct tinymlaas_tensor *input = tinymlaas_tensors(image);
    const uint8_t *table = (const uint8_t *)(input + image->inputs + image->outputs); /* "STEP", a count, floats */
    uint32_t axes = 0;

    if (input->type != TINYMLAAS_INT16 || input->scale < 1.0f || input->scale > 1.0f) {
        return tinymlaas_quantise(inference, 0, first, values, count);
    }
    if (table < (const uint8_t *)image + image->selftest && memcmp(table, "STEP", 4) == 0) {
        memcpy(&axes, table + 4, sizeof axes);
    }
    if (axes == 0 || tinymlaas_scaled_size(inference, 0, first, count) == 0) {
        return false;
    }
    for (uint32_t i = 0; i < count; i++) {
        float step, counts;

        memcpy(&step, table + 8 + (first + i) % axes * sizeof step, sizeof step);
        counts = values[i] / step;
        (void)tinymlaas_quantise(inference, 0, first + i, &counts, 1);
    }
    return true;
}

/* Like tinymlaas_quantise_readings, but bridges a failed reading; `bridge` has an element for each of the `axes`.
 * Returns 0, -1 if the input cannot take the values, or TINYMLAAS_SENSOR_DEAD. Do not run the module then: its state
 * begins anew at the next tinymlaas_begin. */
static inline int32_t tinymlaas_feed_readings(struct tinymlaas_inference *inference, struct tinymlaas_bridge *bridge,
                                              uint32_t axes, uint32_t first, const float *values, uint32_t count)
{
    int32_t status = 0;

    if (axes == 0) {
        return -1;
    }
    for (uint32_t i = 0; i < count; i++) {
        float value = values[i];

        if (tinymlaas_bridge_reading(&bridge[(first + i) % axes], &value, 1) != 0) {
            status = TINYMLAAS_SENSOR_DEAD;
        }
        if (!tinymlaas_quantise_readings(inference, first + i, &value, 1)) {
            return -1;
        }
    }
    if (status != 0) {
        inference->needs_setup |= !inference->state_was_reset;
        inference->agent->has_run = true; /* or tinymlaas_end would count a good inference */
    }
    return status;
}

/* Reads `count` elements of output `index` as real numbers, from its element `first` on. Returns false, and reads
 * nothing, unless the output has these elements and is float32, int8, uint8, int16 or int32. */
static inline bool tinymlaas_dequantise(struct tinymlaas_inference *inference, uint32_t index, uint32_t first,
                                        float *values, uint32_t count)
{
    const struct tinymlaas_image *image = inference->image;
    uint32_t size = index < image->outputs ? tinymlaas_scaled_size(inference, image->inputs + index, first, count) : 0;
    const struct tinymlaas_tensor *tensor;
    const uint8_t *from;

    if (size == 0) {
        return false;
    }
    tensor = tinymlaas_tensors(image) + image->inputs + index;
    from = inference->arena + tensor->offset + first * size;
    if (tensor->type == TINYMLAAS_FLOAT32) {
        memcpy(values, from, count * size);
        return true;
    }
    for (; count > 0; count--, values++, from += size) {
        int32_t element = 0;

        memcpy(&element, from, size);
        element = tensor->type == TINYMLAAS_INT8    ? (int8_t)element
                  : tensor->type == TINYMLAAS_INT16 ? (int16_t)element
                                                    : element;
        *values = ((float)element - (float)tensor->zero_point) * (tensor->scale > 0.0f ? tensor->scale : 1.0f);
    }
    return true;
}

#endif
