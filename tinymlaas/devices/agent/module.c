#include "module.h"

#include <string.h>

#include "module_weights.h"

typedef int32_t function(uint8_t *arena);

static const uint8_t SIZES[] = {4, 1, 1, 2, 4, 8, 2, 1}; /* by enum tinymlaas_type */

static int32_t call_entry(const struct tinymlaas_image *image, uint32_t offset, uint8_t *arena)
{
#ifdef TINYMLAAS_WEIGHTS_ONLY
    if (image->format == TINYMLAAS_FORMAT_OF_WEIGHTS) {
        return -1;
    }
#endif
    return ((function *)((uintptr_t)image + offset))(arena);
}

int32_t tinymlaas_module_setup(const struct tinymlaas_image *image, uint8_t *arena)
{
    return call_entry(image, image->setup, arena);
}

int32_t tinymlaas_module_run(const struct tinymlaas_image *image, uint8_t *arena)
{
    return call_entry(image, image->run, arena);
}

#ifdef TINYMLAAS_WEIGHTS_ONLY
int32_t tinymlaas_weights_setup(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena)
{
    return code != 0 ? code->setup(arena, tinymlaas_constants(image)) : tinymlaas_module_setup(image, arena);
}

int32_t tinymlaas_weights_run(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena)
{
    return code != 0 ? code->run(arena, tinymlaas_constants(image)) : tinymlaas_module_run(image, arena);
}
#endif

#ifdef TINYMLAAS_CAMERA_FRAMES
int32_t tinymlaas_run_on_frame(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena,
                               const uint8_t *frame)
{
    enum { FRAME_POINTER_BYTES = 32 }; /* before the arena's own frame: zeros, or the address of another */
    uint8_t *pointer;
    int32_t status;

    if (frame == 0) {
        return tinymlaas_weights_run(code, image, arena);
    }
    pointer = arena + (tinymlaas_tensors(image)->offset - FRAME_POINTER_BYTES);
    memcpy(pointer, &frame, sizeof frame);
    status = tinymlaas_weights_run(code, image, arena);
    memset(pointer, 0, sizeof frame);
    return status;
}
#endif

/* Fills a tensor with what the seed gives (`generate_self_test_inputs` in workers/build/delivery/image_self_test.py). */
static uint32_t generate_input(const struct tinymlaas_tensor *tensor, uint8_t *to, uint32_t word)
{
    const uint8_t *end = to + tensor->bytes;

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

/* Returns the width of the range that holds some floats and 0. */
static float float_range(const uint8_t *floats, uint32_t bytes)
{
    float least = 0, most = 0;

    for (uint32_t i = 0; i < bytes; i += sizeof(float)) {
        float value;
        memcpy(&value, floats + i, sizeof value);
        least = value < least ? value : least;
        most = value > most ? value : most;
    }
    return most - least;
}

/* Returns an integer element, or the bits of a float; the low half of an int64. */
static int32_t read_integer(uint32_t type, const uint8_t *at)
{
    int32_t word;

    switch (type) {
    case TINYMLAAS_INT8:
        return (int8_t)*at;
    case TINYMLAAS_UINT8:
    case TINYMLAAS_BOOL:
        return *at;
    case TINYMLAAS_INT16:
    case TINYMLAAS_FLOAT16:
        return (int16_t)(at[0] | at[1] << 8);
    default:
        memcpy(&word, at, sizeof word);
        return word;
    }
}

/* Whether each element of an output is at most `bound` from the expected one. */
static bool is_within(const struct tinymlaas_tensor *tensor, const uint8_t *found, const uint8_t *expected, float bound)
{
    uint32_t type = tensor->type;

    if (memcmp(found, expected, tensor->bytes) == 0) { /* also where NaN is expected */
        return true;
    }
    for (uint32_t at = 0; at < tensor->bytes; at += SIZES[type]) {
        union {
            int32_t integer;
            float real;
        } a = {read_integer(type, found + at)}, b = {read_integer(type, expected + at)};
        float off = type == TINYMLAAS_FLOAT32 ? a.real - b.real : (float)a.integer - (float)b.integer;
        if (type > TINYMLAAS_INT16 || !(off <= bound && -off <= bound)) {
            return false;
        }
    }
    return true;
}

/* Returns the start of the test sequence that a model with state has before its self-test: the bounds, and then the
 * calls up to `end`. Without a sequence that is `end`. */
static const uint8_t *find_sequence(const uint8_t *end)
{
    uint32_t bytes;

    memcpy(&bytes, end, sizeof bytes);
    return memcmp(end + sizeof bytes, "TSEQ", 4) == 0 ? end - bytes : end;
}

/* Returns what a self-test's tolerance is a share of. An image of code must give its integers exactly. Weights need
 * not: firmware compiles their code itself, and another compiler may round the floats before them in another way. */
static float tolerated_range(const struct tinymlaas_tensor *tensor, const uint8_t *expected, bool is_of_weights)
{
    if (tensor->type == TINYMLAAS_FLOAT32) {
        return float_range(expected, tensor->bytes);
    }
    return !is_of_weights ? 0.0f : tensor->type == TINYMLAAS_INT16 ? 65536.0f : 256.0f;
}

/* First come the inferences on inputs from a seed, of which the last is checked. Then, after another setup, come those
 * of the sequence, which are all checked. */
static enum tinymlaas_test_result run_test_step(const struct tinymlaas_code *code, const struct tinymlaas_image *image,
                                                uint8_t *arena, struct tinymlaas_test_progress *progress, uint8_t *frame)
{
    const struct tinymlaas_tensor *tensor = tinymlaas_tensors(image), *outputs = tensor + image->inputs;
    const uint8_t *table = (const uint8_t *)image + image->selftest; /* seed, tolerance, outputs */
    const uint8_t *end = table - 8, *bounds = find_sequence(end), *at;
    uint32_t done = progress->inferences++, seeded = 0;

    if (code != 0) {
        memcpy(&seeded, image->padding, sizeof seeded);
    }
    seeded += seeded == 0;
    if (done == 0) {
        memcpy(&progress->seed, table, sizeof progress->seed);
        progress->next = bounds == end ? end : bounds + image->outputs * sizeof(float);
    }
    tinymlaas_show_progress();
    if ((done == 0 || done == seeded) && tinymlaas_weights_setup(code, image, arena) != 0) {
        return TINYMLAAS_TEST_FAILED;
    }
    for (at = done < seeded ? table + 8 : progress->next; tensor < outputs; tensor++) {
        uint8_t *input = frame != 0 ? frame : arena + tensor->offset;

        if (done < seeded) {
            progress->seed = generate_input(tensor, input, progress->seed);
        } else {
            memcpy(input, at, tensor->bytes);
            at += tensor->bytes;
        }
    }
    tinymlaas_show_progress();
    if (tinymlaas_run_on_frame(code, image, arena, frame) != 0) {
        return TINYMLAAS_TEST_FAILED;
    }
    tinymlaas_show_progress();
    if (done + 1 < seeded) {
        return TINYMLAAS_TEST_UNFINISHED;
    }
    for (uint32_t i = 0; i < image->outputs; i++, at += tensor++->bytes) {
        float bound;

        memcpy(&bound, done < seeded ? table + 4 : bounds + i * sizeof bound, sizeof bound);
        if (done < seeded) {
            bound *= tolerated_range(tensor, at, code != 0);
        }
        if (!is_within(tensor, arena + tensor->offset, at, bound)) {
            return TINYMLAAS_TEST_FAILED;
        }
    }
    if (done >= seeded) {
        progress->next = at;
    }
    return progress->next < end ? TINYMLAAS_TEST_UNFINISHED : TINYMLAAS_TEST_PASSED;
}

enum tinymlaas_test_result tinymlaas_selftest_step(const struct tinymlaas_code *code, const struct tinymlaas_image *image,
                                                   uint8_t *arena, struct tinymlaas_test_progress *progress)
{
    return run_test_step(code, image, arena, progress, 0);
}

#ifdef TINYMLAAS_CAMERA_FRAMES
enum tinymlaas_test_result tinymlaas_test_on_frame(const struct tinymlaas_code *code, const struct tinymlaas_image *image,
                                                   uint8_t *arena, struct tinymlaas_test_progress *progress,
                                                   uint8_t *frame)
{
    return run_test_step(code, image, arena, progress, frame);
}
#endif

#ifndef TINYMLAAS_WEIGHTS_ONLY
static
#endif
bool tinymlaas_weights_selftest(const struct tinymlaas_code *code, const struct tinymlaas_image *image, uint8_t *arena)
{
    struct tinymlaas_test_progress progress = {0, 0, 0};
    enum tinymlaas_test_result result;

    do {
        result = tinymlaas_selftest_step(code, image, arena, &progress);
    } while (result == TINYMLAAS_TEST_UNFINISHED);
    return result == TINYMLAAS_TEST_PASSED;
}

bool tinymlaas_module_selftest(const struct tinymlaas_image *image, uint8_t *arena)
{
    return tinymlaas_weights_selftest(0, image, arena);
}

uint32_t tinymlaas_digest(uint32_t digest, const void *data, uint32_t bytes)
{
    for (const uint8_t *byte = data; bytes > 0; bytes--) {
        digest = (digest ^ *byte++) * 16777619u;
    }
    return digest;
}

struct text {
    char *at;
    uint32_t size, used, digest;
};

static void append(struct text *text, const char *part)
{
    for (; *part != 0; part++, text->used++) {
        text->digest = tinymlaas_digest(text->digest, part, 1);
        if (text->used < text->size) {
            text->at[text->used] = *part;
        }
    }
}

uint32_t tinymlaas_module_interface(const struct tinymlaas_image *image, char *text, uint32_t size, uint32_t *digest)
{
    static const char NAMES[][8] = {"float32", "int8", "uint8", "int16", "int32", "int64", "float16", "bool"};
    const struct tinymlaas_tensor *tensor = tinymlaas_tensors(image);
    struct text made = {text, size, 0, TINYMLAAS_DIGEST};

    for (uint32_t i = 0; i < (uint32_t)image->inputs + image->outputs; i++, tensor++) {
        char count[13], *at = count + sizeof count;
        uint32_t elements = tensor->bytes / SIZES[tensor->type & 7];

        *--at = 0;
        *--at = ']';
        do {
            *--at = (char)('0' + elements % 10);
        } while ((elements /= 10) != 0);
        *--at = '[';
        append(&made, i == image->inputs ? "->" : i > 0 ? "," : "");
        append(&made, NAMES[tensor->type & 7]);
        append(&made, at);
    }
    if (digest != 0) {
        *digest = made.digest;
    }
    return made.used;
}

enum { INFINITE_BITS = 0x7f800000, HUGE_BITS = (127 + 50) << 23 };

/* Whether all floats of `count` tensors are finite, and those of 32 bits smaller than the one with the bits `limit`. */
static bool are_below(const struct tinymlaas_tensor *tensor, uint32_t count, const uint8_t *arena, int32_t limit)
{
    for (; count > 0; count--, tensor++) {
        uint32_t type = tensor->type & 7;
        int32_t exponent = type == TINYMLAAS_FLOAT32 ? INFINITE_BITS : type == TINYMLAAS_FLOAT16 ? 0x7c00 : 0;

        for (uint32_t at = 0; exponent != 0 && at < tensor->bytes; at += SIZES[type]) {
            if ((read_integer(type, arena + tensor->offset + at) & exponent) >= (limit < exponent ? limit : exponent)) {
                return false;
            }
        }
    }
    return true;
}

#ifndef TINYMLAAS_CAMERA_FRAMES
static
#endif
bool tinymlaas_is_clipped(const struct tinymlaas_tensor *tensor, const uint8_t *elements)
{
    uint32_t type = tensor->type & 7, size = SIZES[type], clipped = 0;
    int32_t most = type == TINYMLAAS_INT8 ? INT8_MAX : type == TINYMLAAS_UINT8 ? UINT8_MAX : INT16_MAX;
    int32_t least = type == TINYMLAAS_UINT8 ? 0 : -most - 1;

    for (uint32_t at = 0; type >= TINYMLAAS_INT8 && type <= TINYMLAAS_INT16 && at < tensor->bytes; at += size) {
        int32_t value = read_integer(type, elements + at);
        clipped += (value == least || value == most) && value != tensor->zero_point;
    }
    return clipped > tensor->bytes / size / 16;
}

bool tinymlaas_module_saturated(const struct tinymlaas_image *image, const uint8_t *arena)
{
    const struct tinymlaas_tensor *tensor = tinymlaas_tensors(image), *end = tensor + image->inputs;

    while (tensor < end && are_below(tensor, 1, arena, INFINITE_BITS) &&
           !tinymlaas_is_clipped(tensor, arena + tensor->offset)) {
        tensor++;
    }
    return tensor < end;
}

bool tinymlaas_module_finite(const struct tinymlaas_image *image, const uint8_t *arena)
{
    return are_below(tinymlaas_tensors(image) + image->inputs, image->outputs, arena, INFINITE_BITS);
}

bool tinymlaas_module_has_bad_input(const struct tinymlaas_image *image, const uint8_t *arena)
{
    return !are_below(tinymlaas_tensors(image), image->inputs, arena, HUGE_BITS);
}

/* Returns what an element of a tensor stands for. */
static float read_real(const struct tinymlaas_tensor *tensor, const uint8_t *at)
{
    int32_t value = read_integer(tensor->type, at);
    uint32_t bits = (uint32_t)value;
    float number;

    if (tensor->type == TINYMLAAS_FLOAT16) { /* its exponent is 112 too small as that of a float */
        bits = (bits & 0x80000000u) | (bits & 0x7fff) << 13;
    } else if (tensor->type != TINYMLAAS_FLOAT32) {
        return tensor->scale != 0.0f ? ((float)value - (float)tensor->zero_point) * tensor->scale : (float)value;
    }
    memcpy(&number, &bits, sizeof number);
    return tensor->type == TINYMLAAS_FLOAT16 ? number * 0x1p112f : number;
}

/* Returns e to the power of x <= 0 within 0.002, as (1 + x / 256) ^ 256. The agent links no math library. */
static float exponential(float x)
{
    float power = x > -16.0f ? 1.0f + x * (1.0f / 256) : 0.0f;

    for (int i = 0; i < 8 && power != 0.0f; i++) {
        power *= power;
    }
    return power;
}

/* Returns the class of the first output, which lies `at` some address. */
static uint32_t class_at(const struct tinymlaas_image *image, const uint8_t *at, uint32_t *eighths)
{
    const struct tinymlaas_tensor *tensor = tinymlaas_tensors(image) + image->inputs;
    uint32_t size = SIZES[tensor->type & 7], count = tensor->bytes / size, best = 0;
    uint32_t meaning = tinymlaas_meaning_of(image);
    float top = count > 0 ? read_real(tensor, at) : 0.0f;

    for (uint32_t i = 1; i < count; i++) {
        float score = read_real(tensor, at + i * size);
        if (score > top) {
            top = score;
            best = i;
        }
    }
    if (meaning == TINYMLAAS_LOGITS && count > 0) {
        float sum = 0.0f;
        if (count == 1) { /* that of class 1, beside a logit of 0 for class 0 */
            best = top > 0.0f;
            top = best ? top : 0.0f;
            sum = exponential(-top);
        }
        for (uint32_t i = 0; i < count; i++) {
            sum += exponential(read_real(tensor, at + i * size) - top);
        }
        top = 1.0f / sum;
    } else if (count == 1 && (meaning == TINYMLAAS_CLASS || tensor->type == TINYMLAAS_INT32 ||
                              tensor->type == TINYMLAAS_INT64)) {
        best = top > -0x1p31f && top < 0x1p31f ? (uint32_t)(int32_t)top : 0;
        top = 1.0f;
    } else if (count == 1) {
        best = top >= 0.5f;
        top = best ? top : 1.0f - top;
    }
    *eighths = top >= 1.0f ? 7 : top > 0.0f ? (uint32_t)(int32_t)(top * 8.0f) : 0;
    return best;
}

uint32_t tinymlaas_module_class(const struct tinymlaas_image *image, const uint8_t *arena, uint32_t *eighths)
{
    return class_at(image, arena + tinymlaas_tensors(image)[image->inputs].offset, eighths);
}

uint32_t tinymlaas_module_pack(const struct tinymlaas_image *image, bool outputs, const uint8_t *arena, uint8_t *packed)
{
    const struct tinymlaas_tensor *tensor = tinymlaas_tensors(image) + (outputs ? image->inputs : 0);
    uint32_t bytes = 0;

    for (uint32_t left = outputs ? image->outputs : image->inputs; left > 0; left--, bytes += tensor++->bytes) {
        if (packed != 0) {
            memcpy(packed + bytes, arena + tensor->offset, tensor->bytes);
        }
    }
    return bytes;
}

static bool is_quantised(const struct tinymlaas_tensor *tensor)
{
    return tensor->type - TINYMLAAS_INT8 < 3 && tensor->scale > 0.0f;
}

/* Returns the element of the quantised tensor `to` that is nearest to an element of `from`. */
static int32_t requantise(const struct tinymlaas_tensor *from, const uint8_t *at, const struct tinymlaas_tensor *to)
{
    int32_t most = to->type == TINYMLAAS_INT8 ? INT8_MAX : to->type == TINYMLAAS_UINT8 ? UINT8_MAX : INT16_MAX;
    int32_t least = to->type == TINYMLAAS_UINT8 ? 0 : -most - 1;
    float steps = read_real(from, at) / to->scale + (float)(to->zero_point - least) + 0.5f;

    return steps >= (float)(most - least) ? most : steps > 0.0f ? least + (int32_t)steps : least;
}

/* Copies a tensor's elements to another of the same type and size, by that one's scale. */
static void convert(const struct tinymlaas_tensor *from, const uint8_t *elements, const struct tinymlaas_tensor *to,
                    uint8_t *converted)
{
    uint32_t size = SIZES[to->type & 7];

    memcpy(converted, elements, to->bytes);
    for (uint32_t at = 0; is_quantised(to) && at < to->bytes; at += size) {
        int32_t value = requantise(from, elements + at, to);

        memcpy(converted + at, &value, size);
    }
}

void tinymlaas_module_unpack(const struct tinymlaas_image *source, bool outputs, const uint8_t *packed,
                             const struct tinymlaas_image *image, uint8_t *arena)
{
    uint32_t first = outputs ? image->inputs : 0, left = outputs ? image->outputs : image->inputs;
    const struct tinymlaas_tensor *from = tinymlaas_tensors(source) + first, *to = tinymlaas_tensors(image) + first;

    for (; left > 0; left--, packed += from++->bytes, to++) {
        convert(from, packed, to, arena + to->offset);
    }
}

/* Whether an input has an output's bytes, or its real numbers within a step: firmware rounds in its own way. */
static bool repeats_output(const struct tinymlaas_tensor *input, const uint8_t *given, const struct tinymlaas_tensor *output,
                    const uint8_t *seen)
{
    uint32_t at = 0;

    while (is_quantised(input) && at < input->bytes &&
           (uint32_t)(requantise(output, seen + at, input) - read_integer(input->type, given + at) + 1) <= 2) {
        at += SIZES[input->type];
    }
    return at >= input->bytes || memcmp(given, seen, input->bytes) == 0;
}

bool tinymlaas_module_feed_back(const struct tinymlaas_image *image, uint8_t *inputs, const uint8_t *seen,
                                const struct tinymlaas_image *other, const uint8_t *own, uint8_t *arena)
{
    const struct tinymlaas_tensor *tensors = tinymlaas_tensors(image), *others = tinymlaas_tensors(other);
    uint32_t end = (uint32_t)image->inputs + image->outputs;
    bool found = false;

    for (uint32_t in = 0, in_at = 0; in < image->inputs; in_at += tensors[in++].bytes) {
        for (uint32_t out = image->inputs, out_at = 0; out < end; out_at += tensors[out++].bytes) {
            if (tensors[in].type != tensors[out].type || tensors[in].bytes != tensors[out].bytes) {
                continue;
            }
            if (inputs == 0) { /* only the pair is asked for */
                return true;
            }
            if (repeats_output(tensors + in, inputs + in_at, tensors + out, seen + out_at)) {
                convert(others + out, own + out_at, others + in,
                        arena != 0 ? arena + others[in].offset : inputs + in_at);
                found = true;
                break;
            }
        }
    }
    return found;
}

bool tinymlaas_module_may_feed_back(const struct tinymlaas_image *image)
{
    return image->inputs > 1 && tinymlaas_module_feed_back(image, 0, 0, image, 0, 0);
}

/* Updates a mean and a variance with a value of this `weight` (Welford's method, which a float's digits survive). */
static void add_value(float *mean, float *variance, float value, float weight)
{
    float off = value - *mean;

    *mean += off * weight;
    *variance += (off * (value - *mean) - *variance) * weight;
}

static void add_pair(struct tinymlaas_moments *row, float former, float value, uint32_t count)
{
    float weight = 1.0f / (float)count;

    add_value(&row->former_mean, &row->former_variance, former, weight);
    add_value(&row->mean, &row->variance, value, weight);
    row->squared_difference += ((value - former) * (value - former) - row->squared_difference) * weight;
}

void tinymlaas_module_compare(struct tinymlaas_comparison *comparison, const uint8_t *inputs,
                              const struct tinymlaas_image *former, const uint8_t *outputs,
                              const struct tinymlaas_image *image, const uint8_t *arena)
{
    enum { SURE_EIGHTHS = 6 };
    const struct tinymlaas_tensor *input = tinymlaas_tensors(image), *output = input + image->inputs;
    const struct tinymlaas_tensor *former_output = tinymlaas_tensors(former) + image->inputs;
    const uint8_t *at = arena + output->offset;
    uint32_t size = SIZES[output->type & 7], count = output->bytes / size, input_size = SIZES[input->type & 7];
    uint32_t eighths, found = class_at(image, at, &eighths), was = class_at(former, outputs, &eighths);
    bool reconstructs = tinymlaas_meaning_of(image) == TINYMLAAS_RECONSTRUCTION && input->bytes == count * input_size;
    float former_error = 0.0f, error = 0.0f;

    comparison->changed = (uint16_t)(comparison->changed + (found != was));
    if (eighths >= SURE_EIGHTHS) {
        comparison->former_classes[was % 16]++;
        comparison->classes[found % 16]++;
        comparison->kept[was % 16] = (uint16_t)(comparison->kept[was % 16] + (found == was));
    }
    for (uint32_t i = 0; i < count; i++) {
        float before = read_real(former_output, outputs + i * size), value = read_real(output, at + i * size);
        uint32_t in_row = (count - i % 4 + 3) / 4;

        if (reconstructs) {
            float given = read_real(input, inputs + i * input_size);
            former_error += (before - given) * (before - given);
            error += (value - given) * (value - given);
        } else {
            add_pair(comparison->values + i % 4, before, value, comparison->compared * in_row + i / 4 + 1);
        }
    }
    comparison->compared++;
    if (reconstructs) {
        add_pair(comparison->values, former_error, error, comparison->compared);
        comparison->elements = 1;
    } else {
        comparison->elements = (uint8_t)(count < UINT8_MAX ? count : UINT8_MAX);
        comparison->step = former_output->scale;
    }
}
