#include "delta.h"

#include <string.h>

#include "slots.h"

#if !defined(TINYMLAAS_WITHOUT_LWM2M) || defined(TINYMLAAS_WITH_DELTAS)

/* A delta is the version of the image that it starts from, the size of the new one, and a range-coded difference
 * for each of its bytes: none, one more, one less, or any other in eight plain bits. Chances adapt as in LZMA, in
 * 2048ths; that there is no difference depends on whether the last three bytes had one (devices/delta.py).
 *
 * With TINYMLAAS_COMPRESSED_IMAGES, version 0 starts from nothing: each bit of a byte has a chance for all that
 * the bits before it may be. */
enum { HALF = 1024, SHIFT = 5, MAX_INPUT_BYTES = 11 /* bytes that a single output byte can take */, HEAD = 12 };
enum { IS_SMALL = 8, IS_LESS = 9 };

struct input {
    struct tinymlaas_delta *delta;
    const uint8_t *at, *end;
};

static uint32_t bytes_left(const struct input *input)
{
    return input->delta->kept + (uint32_t)(input->end - input->at);
}

static uint8_t next_byte(struct input *input)
{
    struct tinymlaas_delta *delta = input->delta;

    if (delta->kept > 0) {
        return delta->rest[sizeof delta->rest - delta->kept--];
    }
    return input->at < input->end ? *input->at++ : 0;
}

/* Decodes a bit whose chance to be 0 is `*chance`, or a half. */
static bool decode_bit(struct input *input, uint16_t *chance)
{
    struct tinymlaas_delta *delta = input->delta;
    uint32_t bound = chance != 0 ? (delta->range >> 11) * *chance : delta->range >> 1;
    bool bit = delta->code >= bound;

    if (bit) {
        delta->code -= bound;
        delta->range -= bound;
        if (chance != 0) {
            *chance = (uint16_t)(*chance - (*chance >> SHIFT));
        }
    } else {
        delta->range = bound;
        if (chance != 0) {
            *chance = (uint16_t)(*chance + ((2 * HALF - *chance) >> SHIFT));
        }
    }
    if (delta->range < 1u << 24) {
        delta->range <<= 8;
        delta->code = delta->code << 8 | next_byte(input);
    }
    return bit;
}

static uint8_t decode_difference(struct input *input)
{
    struct tinymlaas_delta *delta = input->delta;
    bool differs = decode_bit(input, delta->chances + (delta->history & 7));
    uint8_t value = 0;

    delta->history = (uint8_t)(delta->history << 1 | differs);
    if (!differs) {
        return 0;
    }
    if (decode_bit(input, delta->chances + IS_SMALL)) {
        return decode_bit(input, delta->chances + IS_LESS) ? 0xff : 1;
    }
    for (uint32_t i = 0; i < 8; i++) {
        value = (uint8_t)(value << 1 | decode_bit(input, 0));
    }
    return value;
}

static uint8_t decode_byte(struct input *input, const struct tinymlaas_image *old, uint32_t place)
{
#ifdef TINYMLAAS_COMPRESSED_IMAGES
    if (input->delta->base == 0) {
        uint32_t bits = 1;
        while (bits < 256) {
            bits = bits << 1 | decode_bit(input, input->delta->chances + bits);
        }
        return (uint8_t)bits;
    }
#endif
    uint8_t before = place < old->bytes ? ((const uint8_t *)old)[place] : 0;
    return (uint8_t)(before + decode_difference(input));
}

static bool can_start(const struct tinymlaas_image *old, uint32_t base)
{
#ifdef TINYMLAAS_COMPRESSED_IMAGES
    if (base == 0) {
        return true;
    }
#endif
    return old != 0 && old->version == base;
}

bool delta_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool first, bool more)
{
    struct tinymlaas_delta *delta = &agent->delta;
    struct input input = {delta, data, data + bytes};
    const struct tinymlaas_image *old = slots_running(agent);
    uint8_t made[32];

    if (first) {
        uint32_t head[3];
        memset(delta, 0, sizeof *delta);
        if (bytes < HEAD) {
            slots_fail(agent, UNSUPPORTED_TYPE);
            return false;
        }
        memcpy(head, data, HEAD);
        delta->base = head[0];
        delta->total = head[1];
        delta->range = 0xffffffffu;
        for (uint32_t i = 0; i < 4; i++) {
            delta->code = delta->code << 8 | data[8 + i];
        }
        for (uint32_t i = 0; i < sizeof delta->chances / sizeof *delta->chances; i++) {
            delta->chances[i] = HALF;
        }
        input.at += HEAD;
    }
    if (!can_start(old, delta->base)) {
        slots_fail(agent, UNSUPPORTED_TYPE);
        return false;
    }
    while (agent->received < delta->total) {
        uint32_t wanted = delta->total - agent->received;
        wanted = wanted < sizeof made ? wanted : sizeof made;
        while (delta->made < wanted && (!more || bytes_left(&input) >= MAX_INPUT_BYTES)) {
            uint8_t byte = decode_byte(&input, old, agent->received + delta->made);
            delta->output[delta->made++] = byte;
        }
        if (delta->made < wanted) { /* the rest comes with the next block */
            uint32_t rest = bytes_left(&input);
            for (uint32_t i = 0; i < rest; i++) {
                made[i] = next_byte(&input);
            }
            memcpy(delta->rest + sizeof delta->rest - rest, made, rest);
            delta->kept = (uint8_t)rest;
            return true;
        }
        delta->made = 0;
        if (!slots_take(agent, delta->output, wanted, agent->received + wanted < delta->total)) {
            return false;
        }
    }
    return agent->state == DELIVERED;
}

#endif
