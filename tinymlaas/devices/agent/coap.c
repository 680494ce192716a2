#include "coap.h"

#include <string.h>

static uint32_t number_in(const uint8_t *bytes, uint32_t count)
{
    uint32_t value = 0;

    while (count-- > 0) {
        value = value << 8 | *bytes++;
    }
    return value;
}

/* Reads the rest of an option's delta or length whose four bits are `value`; false if it is malformed. */
static bool extended(uint32_t *value, const uint8_t **at, const uint8_t *end)
{
    uint32_t more = *value < 13 ? 0 : *value - 12;

    if (more == 0) {
        return true;
    }
    if (more == 3 || (uint32_t)(end - *at) < more) {
        return false;
    }
    *value = number_in(*at, more) + (more == 1 ? 13 : 269);
    *at += more;
    return true;
}

static bool read_block(struct coap_block *block, const uint8_t *value, uint32_t count)
{
    uint32_t number = number_in(value, count);

    if (count > 3 || (number & 7) == 7) {
        return false;
    }
    block->number = number >> 4;
    block->more = (number & 8) != 0;
    block->bytes = (uint16_t)(16u << (number & 7));
    return true;
}

static bool read_segment(struct coap_message *message, const uint8_t *value, uint32_t count)
{
    uint32_t number = 0;

    if (message->segments == COAP_MOST_SEGMENTS || count == 0 || count > 5) {
        return false;
    }
    for (uint32_t i = 0; i < count; i++) {
        if (value[i] < '0' || value[i] > '9') {
            return false;
        }
        number = number * 10 + value[i] - '0';
    }
    if (number > 0xfffe) {
        return false;
    }
    message->path[message->segments++] = (uint16_t)number;
    return true;
}

static void read_query(struct coap_message *message, const uint8_t *value, uint32_t count)
{
    message->has_query = true;
    if (count >= 4 && (memcmp(value, "pmin", 4) == 0 || memcmp(value, "pmax", 4) == 0)) {
        uint32_t seconds = 0;
        for (uint32_t at = 5; at < count; at++) {
            seconds = seconds * 10 + (value[at] & 15);
        }
        message->periods[value[2] == 'a'] = seconds + 1;
    }
}

static bool read_option(struct coap_message *message, uint32_t number, const uint8_t *value, uint32_t count)
{
    switch (number) {
    case COAP_URI_PATH:
        message->foreign |= !read_segment(message, value, count);
        return true;
    case COAP_URI_QUERY:
        read_query(message, value, count);
        return true;
    case COAP_LOCATION_PATH:
        if (message->locations == COAP_MOST_SEGMENTS || count > 0xff) {
            return false;
        }
        message->location[message->locations++] = (struct coap_text){value, (uint8_t)count};
        return true;
    case COAP_BLOCK1:
        return read_block(&message->block1, value, count);
    case COAP_BLOCK2:
        return read_block(&message->block2, value, count);
    case COAP_CONTENT_FORMAT:
        message->content_format = (uint16_t)number_in(value, count);
        return true;
    case COAP_ACCEPT:
        message->accept = (uint16_t)number_in(value, count);
        return true;
    case COAP_OBSERVE:
        message->observe = (uint16_t)(number_in(value, count) != 0);
        return true;
    case 3: /* Uri-Host and Uri-Port: there is one server here */
    case 7:
        return true;
    default:
        return (number & 1) == 0; /* the others may be ignored */
    }
}

bool coap_read(struct coap_message *message, const uint8_t *bytes, uint32_t count)
{
    const uint8_t *at = bytes + 4, *end = bytes + count;
    uint32_t number = 0;

    memset(message, 0, sizeof *message);
    message->understood = true;
    message->content_format = message->accept = message->observe = COAP_ABSENT;
    if (count < 4 || count > 0xffff || bytes[0] >> 6 != 1 || (bytes[0] & 15) > 8) {
        return false;
    }
    message->type = bytes[0] >> 4 & 3;
    message->code = bytes[1];
    message->id = (uint16_t)number_in(bytes + 2, 2);
    message->token = at;
    message->token_bytes = bytes[0] & 15;
    if (end - at < message->token_bytes) {
        return false;
    }
    at += message->token_bytes;
    if (message->code == COAP_EMPTY && count != 4) { /* RFC 7252, 4.1 */
        return false;
    }
    while (at < end && *at != 0xff) {
        uint32_t delta = *at >> 4, length = *at & 15;
        at++;
        if (!extended(&delta, &at, end) || !extended(&length, &at, end) || (uint32_t)(end - at) < length) {
            return false;
        }
        number += delta;
        if (!read_option(message, number, at, length)) {
            message->understood = false;
        }
        at += length;
    }
    if (at < end) {
        if (++at == end) { /* a marker with nothing behind it */
            return false;
        }
        message->payload = at;
        message->payload_bytes = (uint16_t)(end - at);
    }
    return true;
}

void coap_put(struct coap_writer *writer, const void *bytes, uint32_t count)
{
    if (writer->overflow || count > (uint32_t)(writer->size - writer->used)) {
        writer->overflow = true;
        return;
    }
    memcpy(writer->bytes + writer->used, bytes, count);
    writer->used = (uint16_t)(writer->used + count);
}

void coap_begin(struct coap_writer *writer, uint8_t type, uint8_t code, uint16_t id, const uint8_t *token,
                uint8_t token_bytes)
{
    uint8_t head[4] = {(uint8_t)(0x40 | type << 4 | token_bytes), code, (uint8_t)(id >> 8), (uint8_t)id};

    writer->used = writer->last = writer->payload = 0;
    writer->overflow = false;
    coap_put(writer, head, sizeof head);
    coap_put(writer, token, token_bytes);
}

/* Returns the four bits of a delta or length; what does not go into them is put behind the head. */
static uint8_t shortened(uint32_t value, uint8_t head[5], uint32_t *used)
{
    if (value < 13) {
        return (uint8_t)value;
    }
    if (value < 269) {
        head[(*used)++] = (uint8_t)(value - 13);
        return 13;
    }
    head[(*used)++] = (uint8_t)((value - 269) >> 8);
    head[(*used)++] = (uint8_t)(value - 269);
    return 14;
}

void coap_option(struct coap_writer *writer, uint16_t number, const void *value, uint32_t count)
{
    uint8_t head[5];
    uint32_t used = 1;
    uint8_t delta = shortened((uint32_t)(number - writer->last), head, &used);
    uint8_t length = shortened(count, head, &used);

    head[0] = (uint8_t)(delta << 4 | length);
    writer->last = number;
    coap_put(writer, head, used);
    coap_put(writer, value, count);
}

void coap_number_option(struct coap_writer *writer, uint16_t number, uint32_t value)
{
    uint8_t bytes[4] = {(uint8_t)(value >> 24), (uint8_t)(value >> 16), (uint8_t)(value >> 8), (uint8_t)value};
    uint32_t skipped = 0;

    while (skipped < sizeof bytes && bytes[skipped] == 0) {
        skipped++;
    }
    coap_option(writer, number, bytes + skipped, sizeof bytes - skipped);
}

void coap_block_option(struct coap_writer *writer, uint16_t number, const struct coap_block *block)
{
    uint32_t size = 0;

    while (16u << size < block->bytes) {
        size++;
    }
    coap_number_option(writer, number, block->number << 4 | (block->more ? 8u : 0u) | size);
}

void coap_payload(struct coap_writer *writer)
{
    static const uint8_t MARKER = 0xff;

    coap_put(writer, &MARKER, 1);
    writer->payload = writer->used;
}
