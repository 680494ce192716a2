/* A part of agent.c; see agent_part.h. */
#include "agent_content.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "agent_resources.h"
#include "objects.h"

void write_to_sink(struct sink *sink, const void *data, uint32_t bytes)
{
    sink->digest = tinymlaas_digest(sink->digest, data, bytes);
    for (uint32_t i = 0; i < bytes; i++, sink->bytes++) {
        if (sink->bytes >= sink->begin && sink->bytes < sink->end) {
            coap_put(sink->writer, (const uint8_t *)data + i, 1);
        }
    }
}

static void put_number(struct sink *sink, uint32_t number)
{
    char text[10];

    write_to_sink(sink, text, format_decimal(text, number));
}

static void put_plain(struct sink *sink, const struct value *value)
{
    if (value->kind == NUMBER) {
        put_number(sink, value->number);
    } else if (value->kind == THOUSANDTHS) {
        uint32_t negative = value->number >> 31, size = negative ? 0 - value->number : value->number;
        char fraction[10];
        write_to_sink(sink, "-", negative);
        put_number(sink, size / 1000);
        (void)format_decimal(fraction, 1000 + size % 1000);
        fraction[0] = '.';
        write_to_sink(sink, fraction, 4);
    } else {
        write_to_sink(sink, value->at, value->bytes);
    }
}

/* Writes type, identifier and length of LwM2M's TLV (section 7.4.3 of its 1.1 core specification). */
static void put_tlv_head(struct sink *sink, uint8_t type, uint16_t id, uint32_t bytes)
{
    uint8_t first = (uint8_t)(type | (id > 0xff ? 0x20 : 0) | (bytes < 8 ? bytes : bytes <= 0xff ? 8 : 16));
    uint8_t rest[4] = {(uint8_t)(id >> 8), (uint8_t)id, (uint8_t)(bytes >> 8), (uint8_t)bytes};

    write_to_sink(sink, &first, 1);
    write_to_sink(sink, rest, id > 0xff);
    write_to_sink(sink, rest + 1, 1);
    write_to_sink(sink, rest + 2, bytes > 0xff);
    write_to_sink(sink, rest + 3, bytes >= 8);
}

static void put_tlv(struct sink *sink, uint16_t resource, const struct value *value)
{
    uint8_t number[8] = {0};
    const void *content = value->at;
    uint32_t bytes = value->bytes, word = value->number;

    if (value->kind == NO_ERRORS) { /* a list of one error code, which says that there is none */
        write_to_sink(sink, "\203\13\101\0\0", 5);
        return;
    }
    if (value->kind <= THOUSANDTHS) {
        bytes = word < 0x80 ? 1 : word < 0x8000 ? 2 : word <= 0x7fffffff ? 4 : 8;
        if (value->kind == THOUSANDTHS) {
            float real = (float)(int32_t)word / 1000.0f;
            memcpy(&word, &real, bytes = sizeof word);
        }
        for (uint32_t i = 0; i < 4; i++) {
            number[7 - i] = (uint8_t)(word >> 8 * i);
        }
        content = number + 8 - bytes;
    }
    put_tlv_head(sink, 0xc0, resource, bytes);
    write_to_sink(sink, content, bytes);
}

void put_link(struct sink *sink, const uint16_t *path, uint32_t segments)
{
    write_to_sink(sink, ",", sink->bytes > 0);
    write_to_sink(sink, "<", 1);
    for (uint32_t i = 0; i < segments; i++) {
        write_to_sink(sink, "/", 1);
        put_number(sink, path[i]);
    }
    write_to_sink(sink, ">", 1);
}

/* Writes those resources of an instance that `mask` has. */
static void put_resources(const struct tinymlaas_agent *agent, struct sink *sink, const struct instance *instance,
                          uint32_t mask, uint16_t format)
{
    for (uint16_t resource = instance->first; mask != 0; mask >>= 1, resource++) {
        uint16_t path[3] = {instance->object, instance->number, resource};
        struct value value;
        if ((mask & 1) != 0 && format == LINKS) {
            put_link(sink, path, 3);
        } else if ((mask & 1) != 0) {
            read_resource(agent, instance, resource, &value);
            if (format == TLV) {
                put_tlv(sink, resource, &value);
            } else {
                put_plain(sink, &value);
            }
        }
    }
}

uint8_t read_path(const struct tinymlaas_agent *agent, struct sink *sink, const uint16_t *path,
                  uint8_t segments, uint16_t *format)
{
    struct instance instance;
    uint16_t natural = TLV;

    if (!find_instance(agent->port, path, segments, &instance)) {
        return COAP_NOT_FOUND;
    }
    if (segments == 3 && *format != LINKS) {
        struct value value;
        if ((instance.readable & resource_bit(&instance, path[2])) == 0) {
            return COAP_NOT_ALLOWED;
        }
        read_resource(agent, &instance, path[2], &value);
        natural = value.kind == BYTES ? OPAQUE : value.kind == NO_ERRORS ? TLV : TEXT;
    }
    *format = *format == COAP_ABSENT ? natural : *format;
    if (*format != LINKS && *format != TLV && *format != natural) {
        return COAP_NOT_ACCEPTABLE;
    }
    if (*format == LINKS && segments < 3) {
        put_link(sink, path, segments);
    }
    for (uint32_t i = 0; find_instance_by_index(agent->port, i, &instance); i++) {
        /* The report repeats other resources, so it is sent only when it is asked for by its number. */
        uint32_t mask = *format == LINKS ? instance.readable | instance.others : instance.readable & ~BIT(REPORT);
        if (instance.object != path[0] || (segments > 1 && instance.number != path[1])) {
            continue;
        }
        if (segments == 1 && *format == TLV) {
            struct sink measure = {0};
            put_resources(agent, &measure, &instance, mask, TLV);
            put_tlv_head(sink, 0, instance.number, measure.bytes);
        }
        put_resources(agent, sink, &instance, segments == 3 ? resource_bit(&instance, path[2]) : mask, *format);
    }
    return COAP_CONTENT;
}

uint8_t put_content(const struct tinymlaas_agent *agent, struct coap_writer *writer, const uint16_t *path,
                    uint8_t segments, uint16_t format, uint32_t bytes, struct coap_block block)
{
    enum { OPTIONS = 9 }; /* format, block and the payload's marker */
    uint32_t room = (uint32_t)(writer->size - writer->used - OPTIONS);
    struct sink sink = {writer, block.number * block.bytes, UINT32_MAX, 0, 0};

    if (sink.begin > 0 && sink.begin >= bytes) {
        return COAP_BAD_OPTION;
    }
    coap_number_option(writer, COAP_CONTENT_FORMAT, format);
    if (block.bytes != 0 || bytes > room) {
        block.bytes = block.bytes != 0 ? block.bytes : 1024;
        while (block.bytes > room && block.bytes > 16) {
            block.bytes /= 2;
        }
        sink.end = sink.begin + block.bytes;
        block.number = sink.begin / block.bytes;
        block.more = sink.end < bytes;
        coap_block_option(writer, COAP_BLOCK2, &block);
    }
    if (bytes > 0) { /* a marker with nothing behind it is a format error (RFC 7252, 3) */
        coap_payload(writer);
    }
    return read_path(agent, &sink, path, segments, &format);
}

const uint8_t *find_single_value(const struct coap_message *message, uint32_t *bytes)
{
    const uint8_t *cursor = message->payload;
    uint32_t rest = message->payload_bytes, lengths, length = 0;

    *bytes = rest;
    if (message->content_format != TLV || rest < 2) {
        return cursor;
    }
    lengths = cursor[0] >> 3 & 3;
    rest -= cursor[0] & 0x20 ? 3 : 2;
    if (rest > message->payload_bytes || rest < lengths) {
        return 0;
    }
    length = lengths == 0 ? cursor[0] & 7 : 0;
    cursor += cursor[0] & 0x20 ? 3 : 2;
    for (uint32_t i = 0; i < lengths; i++) {
        length = length << 8 | *cursor++;
    }
    *bytes = length;
    return length == rest - lengths ? cursor : 0;
}

#endif
