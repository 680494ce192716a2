/* CoAP messages (RFC 7252) with blocks (RFC 7959): as much as a LwM2M client needs. */
#ifndef TINYMLAAS_COAP_H
#define TINYMLAAS_COAP_H

#include <stdbool.h>
#include <stdint.h>

enum { COAP_CONFIRMABLE, COAP_NON_CONFIRMABLE, COAP_ACKNOWLEDGEMENT, COAP_RESET };

enum {
    COAP_EMPTY = 0,
    COAP_GET = 1,
    COAP_POST,
    COAP_PUT,
    COAP_CREATED = 65,
    COAP_DELETED,
    COAP_VALID,
    COAP_CHANGED,
    COAP_CONTENT,
    COAP_CONTINUE = 95,
    COAP_BAD_REQUEST = 128,
    COAP_BAD_OPTION = 130,
    COAP_NOT_FOUND = 132,
    COAP_NOT_ALLOWED = 133,
    COAP_NOT_ACCEPTABLE = 134,
    COAP_INCOMPLETE = 136,
    COAP_TOO_LARGE = 141,
    COAP_WRONG_FORMAT = 143,
    COAP_INTERNAL_ERROR = 160,
    COAP_UNAVAILABLE = 163
};

enum {
    COAP_OBSERVE = 6,
    COAP_LOCATION_PATH = 8,
    COAP_URI_PATH = 11,
    COAP_CONTENT_FORMAT = 12,
    COAP_URI_QUERY = 15,
    COAP_ACCEPT = 17,
    COAP_BLOCK2 = 23,
    COAP_BLOCK1 = 27
};

enum { COAP_MOST_SEGMENTS = 4, COAP_ABSENT = 0xffff };

struct coap_block {
    uint32_t number;
    uint16_t bytes; /* of a full block; 0: there is no such option */
    bool more;
};

struct coap_text {
    const uint8_t *bytes;
    uint8_t count;
};

/* A message as read; `path` holds numbers, as all paths of LwM2M objects do. */
struct coap_message {
    uint8_t type, code, token_bytes, segments;
    bool understood; /* there is no option that is critical and unknown */
    bool foreign;    /* its path is not one of numbers */
    bool has_query;
    uint8_t locations;
    struct coap_block block1, block2;
    uint16_t id;
    uint16_t path[COAP_MOST_SEGMENTS];
    uint16_t content_format, accept, observe;
    uint16_t payload_bytes;
    const uint8_t *token, *payload;
    uint32_t periods[2];                           /* one more than pmin and pmax in the query; 0: not there */
    struct coap_text location[COAP_MOST_SEGMENTS]; /* of which `locations` are there */
};

/* A message being written into `bytes`, of which `used` of `size` are. */
struct coap_writer {
    uint8_t *bytes;
    uint16_t used, size, last, payload; /* last: the option; payload: where it begins */
    bool overflow;
};

/* Returns whether `bytes` are a message of CoAP. */
bool coap_read(struct coap_message *message, const uint8_t *bytes, uint32_t count);

void coap_begin(struct coap_writer *writer, uint8_t type, uint8_t code, uint16_t id, const uint8_t *token,
                uint8_t token_bytes);
void coap_put(struct coap_writer *writer, const void *bytes, uint32_t count);
/* Options go in the order of their numbers. */
void coap_option(struct coap_writer *writer, uint16_t number, const void *value, uint32_t count);
void coap_number_option(struct coap_writer *writer, uint16_t number, uint32_t value);
void coap_block_option(struct coap_writer *writer, uint16_t number, const struct coap_block *block);
void coap_payload(struct coap_writer *writer);

#endif
