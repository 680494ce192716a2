#include "agent.h"

#include <stddef.h>
#include <string.h>

#include "coap.h"
#include "delta.h"
#include "slots.h"

enum { IDLE, REGISTER, UPDATE, FETCH };
enum { SERVER = 1, DEVICE = 3, FIRMWARE = 5, SOFTWARE = 9, MODULE = 26241 }; /* object.xml describes the last */
enum { TEXT = 0, LINKS = 40, OPAQUE = 42, TLV = 11542, DELTA = 65042 }; /* the last from the experimental range */
enum { MOST_TRIES = 4, FETCHED_BYTES = 512, LONGEST_PAUSE = 600, LONGEST_TEXT = 120 };

struct value {
    const char *text; /* or, if there is none, a number */
    uint32_t number, bytes;
    char digits[10];
};

struct object {
    uint16_t id;
    const char *readable; /* the resources that can be read; the first is 0 in some, so their count comes first */
};

static const struct object OBJECTS[] = {
    {SERVER, "\4\0\1\6\7"},
    {DEVICE, "\6\0\1\2\3\13\20"},
    {SOFTWARE, "\5\0\1\7\11\14"},
    {MODULE, "\20\0\1\2\3\4\5\6\7\10\11\12\13\14\15\16\17"},
    {FIRMWARE, "\2\3\5"}, /* the last: not all firmware has it */
};

/* The resources that are fields of the port; the low byte tells their objects apart. */
enum { STRING, BYTE, WORD };
#define FIELD(object, resource, kind, name) {(object) & 0xff, resource, kind, offsetof(struct tinymlaas_port, name)}
static const struct field {
    uint8_t object, resource, kind, offset;
} FIELDS[] = {
    FIELD(DEVICE, 0, STRING, maker),       FIELD(DEVICE, 1, STRING, model),    FIELD(DEVICE, 2, STRING, serial),
    FIELD(DEVICE, 3, STRING, firmware),    FIELD(MODULE, 0, STRING, board),    FIELD(MODULE, 1, STRING, core),
    FIELD(MODULE, 2, BYTE, fpu),           FIELD(MODULE, 3, BYTE, mve),        FIELD(MODULE, 4, BYTE, dsp),
    FIELD(MODULE, 5, WORD, arena_bytes),   FIELD(MODULE, 6, WORD, slot_bytes), FIELD(MODULE, 7, STRING, system),
    FIELD(MODULE, 8, STRING, peripherals), FIELD(MODULE, 13, BYTE, float_abi),
};

static uint32_t objects(const struct tinymlaas_agent *agent)
{
    return sizeof OBJECTS / sizeof *OBJECTS - (agent->port->firmware_update == 0 ? 1 : 0);
}

static uint32_t decimal(char text[10], uint32_t number)
{
    uint32_t count = 1;

    for (uint32_t rest = number; rest >= 10; rest /= 10) {
        count++;
    }
    for (uint32_t i = count; i-- > 0; number /= 10) {
        text[i] = (char)('0' + number % 10);
    }
    return count;
}

static void say(struct value *value, const char *text, uint32_t most)
{
    value->text = text != 0 ? text : "";
    while (value->bytes < most && value->text[value->bytes] != 0) {
        value->bytes++;
    }
}

static void field_of(const struct tinymlaas_port *port, uint16_t object, uint16_t resource, struct value *value)
{
    for (const struct field *field = FIELDS; field < FIELDS + sizeof FIELDS / sizeof *FIELDS; field++) {
        const void *at = (const uint8_t *)port + field->offset;
        if (field->object != (uint8_t)object || field->resource != resource) {
            continue;
        }
        if (field->kind == STRING) {
            say(value, *(const char *const *)at, LONGEST_TEXT);
        } else {
            value->number = field->kind == BYTE ? *(const uint8_t *)at : *(const uint32_t *)at;
        }
    }
}

/* What a resource of instance 0 holds. */
static void value_of(const struct tinymlaas_agent *agent, uint16_t object, uint16_t resource, struct value *value)
{
    const struct tinymlaas_port *port = agent->port;
    const struct tinymlaas_image *module = agent->active == SLOT_NONE ? 0 : slots_image(agent, agent->active);
    const struct tinymlaas_image *package =
        agent->state >= DELIVERED ? slots_image(agent, agent->receiving) : module;
    uint8_t update[2] = {0, 0};

    memset(value, 0, sizeof *value);
    switch (object << 8 | resource) {
    case SERVER << 8 | 0: /* short server id */
        value->number = 1;
        break;
    case SERVER << 8 | 1:
        value->number = agent->lifetime;
        break;
    case SERVER << 8 | 7:
    case DEVICE << 8 | 16:
        say(value, "U", 1);
        break;
    case FIRMWARE << 8 | 3:
    case FIRMWARE << 8 | 5:
        port->firmware_update(port->context, update, update + 1);
        value->number = update[resource == 5];
        break;
    case MODULE << 8 | 15:
        package = module;
        /* fall through */
    case SOFTWARE << 8 | 0:
        say(value, package != 0 ? package->name : 0, sizeof package->name);
        break;
    case SOFTWARE << 8 | 1: /* a string, by the object's definition */
        value->text = value->digits;
        value->bytes = package != 0 ? decimal(value->digits, package->version) : 0;
        break;
    case SOFTWARE << 8 | 7:
        value->number = agent->state;
        break;
    case SOFTWARE << 8 | 9:
        value->number = agent->result;
        break;
    case SOFTWARE << 8 | 12:
        value->number = module != 0 && agent->active == agent->receiving;
        break;
    case MODULE << 8 | 9: /* the module that runs: its version, and its content's digest */
        value->number = module != 0 ? module->version : 0;
        break;
    case MODULE << 8 | 10:
        value->text = module != 0 ? (const char *)module->content_digest : "";
        value->bytes = module != 0 ? sizeof module->content_digest : 0;
        break;
    case MODULE << 8 | 11:
        value->number = agent->floor;
        break;
    case MODULE << 8 | 12: /* how far a package has come */
        value->number = agent->received;
        break;
    case MODULE << 8 | 14:
        value->number = sizeof port->slots / sizeof *port->slots;
        break;
    default:
        field_of(port, object, resource, value);
    }
}

static void put_text(struct coap_writer *writer, const struct value *value)
{
    char text[10];

    if (value->text != 0) {
        coap_put(writer, value->text, value->bytes);
    } else {
        coap_put(writer, text, decimal(text, value->number));
    }
}

/* Writes a resource as LwM2M's TLV (section 7.4.3 of its 1.1 core specification). */
static void put_tlv(struct coap_writer *writer, uint16_t object, uint8_t resource, const struct value *value)
{
    uint8_t head[3] = {0xc0, resource, 0}, number[8] = {0};
    const void *content = value->text;
    uint32_t bytes = value->bytes;

    if (object == DEVICE && resource == 11) { /* error codes: one instance, which says that there is none */
        coap_put(writer, "\203\13\101\0\0", 5);
        return;
    }
    if (content == 0) {
        for (uint32_t i = 0; i < 4; i++) {
            number[7 - i] = (uint8_t)(value->number >> 8 * i);
        }
        bytes = value->number < 0x80 ? 1 : value->number < 0x8000 ? 2 : value->number <= 0x7fffffff ? 4 : 8;
        content = number + 8 - bytes;
    }
    head[0] = (uint8_t)(head[0] | (bytes < 8 ? bytes : 8)); /* the length, or that a byte with it follows */
    head[2] = (uint8_t)bytes;
    coap_put(writer, head, bytes < 8 ? 2 : 3);
    coap_put(writer, content, bytes);
}

static const struct object *object_of(const struct tinymlaas_agent *agent, uint16_t id)
{
    for (uint32_t i = 0; i < objects(agent); i++) {
        if (OBJECTS[i].id == id) {
            return OBJECTS + i;
        }
    }
    return 0;
}

static void put_path(struct coap_writer *writer, const uint16_t *path, uint32_t segments)
{
    char text[10];

    coap_put(writer, "<", 1);
    for (uint32_t i = 0; i < segments; i++) {
        coap_put(writer, "/", 1);
        coap_put(writer, text, decimal(text, path[i]));
    }
    coap_put(writer, ">", 1);
}

/* Writes the content of a path with its format; returns the code of the answer. */
static uint8_t read_path(const struct tinymlaas_agent *agent, struct coap_writer *writer, const uint16_t *path,
                         uint8_t segments, uint16_t accept)
{
    const struct object *object = object_of(agent, path[0]);
    bool one = segments == 3;
    uint16_t format = accept != COAP_ABSENT ? accept : one ? TEXT : TLV;
    uint16_t start;
    struct value value;
    const char *resource, *end;

    if (object == 0 || segments == 0 || segments > 3 || (segments > 1 && path[1] != 0)) {
        return COAP_NOT_FOUND;
    }
    resource = object->readable + 1;
    end = resource + object->readable[0];
    if (one) {
        while (resource < end && (uint8_t)*resource != path[2]) {
            resource++;
        }
        if (resource == end) {
            return COAP_NOT_FOUND;
        }
        end = resource + 1;
    }
    if (format != LINKS && format != TLV && (format != TEXT || !one)) {
        return COAP_NOT_ACCEPTABLE;
    }
    coap_number_option(writer, COAP_CONTENT_FORMAT, format);
    coap_payload(writer);
    start = writer->used;
    if (format == LINKS) {
        put_path(writer, path, segments);
    } else if (segments == 1) { /* an instance within its object, whose length is known in the end */
        coap_put(writer, "\20\0\0\0", 4);
    }
    for (; resource < end; resource++) {
        uint16_t whole[3] = {path[0], 0, (uint8_t)*resource};
        value_of(agent, path[0], whole[2], &value);
        if (format == TEXT) {
            put_text(writer, &value);
        } else if (format == TLV) {
            put_tlv(writer, path[0], (uint8_t)*resource, &value);
        } else if (!one) {
            coap_put(writer, ",", 1);
            put_path(writer, whole, 3);
        }
    }
    if (segments == 1 && format == TLV && !writer->overflow) {
        uint16_t content = (uint16_t)(writer->used - start - 4);
        writer->bytes[start + 2] = (uint8_t)(content >> 8);
        writer->bytes[start + 3] = (uint8_t)content;
    }
    return COAP_CONTENT;
}

/* Finds the bytes of a single value, written as text or as TLV. */
static const uint8_t *written(const struct coap_message *message, uint32_t *bytes)
{
    const uint8_t *at = message->payload;
    uint32_t rest = message->payload_bytes, lengths, length = 0;

    *bytes = rest;
    if (message->content_format != TLV || rest < 2) {
        return at;
    }
    lengths = at[0] >> 3 & 3;
    rest -= at[0] & 0x20 ? 3 : 2;
    if (rest > message->payload_bytes || rest < lengths) {
        return 0;
    }
    length = lengths == 0 ? at[0] & 7 : 0;
    at += at[0] & 0x20 ? 3 : 2;
    for (uint32_t i = 0; i < lengths; i++) {
        length = length << 8 | *at++;
    }
    *bytes = length;
    return length == rest - lengths ? at : 0;
}

static bool write_lifetime(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint32_t bytes, number = 0;
    const uint8_t *at = written(message, &bytes);

    if (at == 0 || bytes == 0 || bytes > 9) {
        return false;
    }
    for (uint32_t i = 0; i < bytes; i++) {
        if (message->content_format == TLV) {
            number = number << 8 | at[i];
        } else if (at[i] >= '0' && at[i] <= '9') {
            number = number * 10 + at[i] - '0';
        } else {
            return false;
        }
    }
    agent->lifetime = number;
    agent->changed = true;
    return number != 0;
}

/* Keeps the path of a URI coap://server/path, segment by segment: packages are fetched from the server itself. */
static bool write_uri(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint32_t bytes, slashes = 0, length = 0;
    const uint8_t *at = written(message, &bytes);

    agent->uri_bytes = 0;
    if (at == 0 || bytes < 8 || memcmp(at, "coap", 4) != 0) {
        return false;
    }
    for (uint32_t i = 0; i < bytes; i++) {
        if (at[i] == '/' && ++slashes >= 3) {
            length = agent->uri_bytes++;
            if (length >= sizeof agent->uri) {
                return false;
            }
            agent->uri[length] = 0;
        } else if (slashes >= 3) {
            if (agent->uri_bytes == sizeof agent->uri) {
                return false;
            }
            agent->uri[agent->uri_bytes++] = at[i];
            agent->uri[length]++;
        }
    }
    return agent->uri_bytes > 1;
}

static uint8_t push(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint32_t offset = message->block1.number * message->block1.bytes;
    bool fetching = agent->exchange.kind == FETCH, more = message->block1.more, taken;
    uint8_t source = message->content_format == DELTA ? FROM_DELTA : FROM_PUSH;

    if (message->content_format != COAP_ABSENT && message->content_format != OPAQUE &&
        message->content_format != DELTA) {
        return COAP_WRONG_FORMAT;
    }
    if (offset == 0 && (fetching || !slots_open(agent, source))) {
        return COAP_UNAVAILABLE;
    }
    if ((agent->state != DOWNLOAD_STARTED && agent->state != DELIVERED) || offset > agent->sent ||
        source != agent->source) {
        return COAP_INCOMPLETE;
    }
    /* A block that comes again is not written again, nor is what is left of a delta that is complete. */
    if (offset == agent->sent && agent->state == DOWNLOAD_STARTED) {
        agent->sent += message->payload_bytes;
        taken = source == FROM_DELTA
                    ? delta_take(agent, message->payload, message->payload_bytes, offset == 0, more)
                    : slots_take(agent, message->payload, message->payload_bytes, more);
        if (!taken) {
            return agent->result == NOT_ENOUGH_STORAGE ? COAP_TOO_LARGE : COAP_BAD_REQUEST;
        }
    }
    return more ? COAP_CONTINUE : COAP_CHANGED;
}

static uint8_t put(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    if (message->payload_bytes == 0) { /* attributes of observations: values are sent as they change */
        return COAP_CHANGED;
    }
    switch (message->path[0] << 8 | message->path[2]) {
    case SERVER << 8 | 1:
        return write_lifetime(agent, message) ? COAP_CHANGED : COAP_BAD_REQUEST;
    case SOFTWARE << 8 | 2:
        return push(agent, message);
    case SOFTWARE << 8 | 3:
        if (agent->exchange.kind == FETCH || agent->trial) {
            return COAP_UNAVAILABLE;
        }
        if (!write_uri(agent, message)) {
            slots_fail(agent, INVALID_URI);
            return COAP_BAD_REQUEST;
        }
        agent->block_bytes = FETCHED_BYTES;
        return slots_open(agent, FROM_URI) ? COAP_CHANGED : COAP_UNAVAILABLE;
    default:
        return COAP_NOT_ALLOWED;
    }
}

static uint8_t execute(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint8_t other = agent->active == 0 ? 1 : 0;

    switch (message->path[0] << 8 | message->path[2]) {
    case SERVER << 8 | 8: /* registration update trigger */
        agent->changed = true;
        return COAP_CHANGED;
    case DEVICE << 8 | 4:
        if (agent->port->reboot == 0) {
            return COAP_NOT_ALLOWED;
        }
        agent->rebooting = true; /* the server hears of it first, or it would ask again after the reset */
        return COAP_CHANGED;
    case SOFTWARE << 8 | 4: /* install */
        if (agent->state != DELIVERED) {
            return COAP_NOT_ALLOWED;
        }
        agent->state = INSTALLED;
        agent->result = SUCCESSFULLY_INSTALLED;
        slots_record(agent);
        return COAP_CHANGED;
    case SOFTWARE << 8 | 6: /* uninstall; with the argument 1 only to make room for an update */
        if (agent->trial) {
            return COAP_UNAVAILABLE;
        }
        slots_fail(agent, RESULT_INITIAL);
        if (message->payload_bytes == 0 || message->payload[0] != '1') {
            agent->active = SLOT_NONE;
        }
        slots_record(agent);
        return COAP_CHANGED;
    case SOFTWARE << 8 | 10: /* activate */
        if (agent->state != INSTALLED) {
            return COAP_NOT_ALLOWED;
        }
        if (!agent->trial && agent->active != agent->receiving) {
            slots_try(agent, agent->receiving);
        }
        return COAP_CHANGED;
    case SOFTWARE << 8 | 11: /* deactivate */
        if (agent->state != INSTALLED || agent->trial) {
            return COAP_NOT_ALLOWED;
        }
        agent->active = SLOT_NONE;
        slots_record(agent);
        return COAP_CHANGED;
    case MODULE << 8 | 20: /* back to the former module, which is tested again */
        if (agent->trial) {
            return COAP_UNAVAILABLE;
        }
        if (agent->former == 0 || slots_image(agent, other)->version != agent->former ||
            !slots_is_sound(agent, other)) {
            return COAP_NOT_ALLOWED;
        }
        slots_try(agent, other);
        return COAP_CHANGED;
    default:
        return COAP_NOT_ALLOWED;
    }
}

/* Returns a digest of what a message says. */
static uint32_t content_of(const struct coap_writer *writer)
{
    uint32_t sum = 2166136261u; /* FNV-1a */

    for (uint32_t i = writer->payload; i < writer->used; i++) {
        sum = (sum ^ writer->bytes[i]) * 16777619u;
    }
    return sum;
}

/* Begins or ends an observation; returns whether there is one now. */
static bool observe(struct tinymlaas_agent *agent, const struct coap_message *message, uint32_t content)
{
    struct tinymlaas_observation *at = agent->observed, *end = at + TINYMLAAS_OBSERVATIONS, *free = 0;

    for (; at < end; at++) {
        if (at->segments == message->segments && memcmp(at->path, message->path, sizeof at->path) == 0) {
            free = at; /* asked for again */
            break;
        }
        if (at->segments == 0) {
            free = at;
        }
    }
    if (message->observe != 0) {
        if (at < end) {
            at->segments = 0;
        }
        return false;
    }
    if (free == 0) {
        return false;
    }
    memcpy(free->token, message->token, message->token_bytes);
    free->token_bytes = message->token_bytes;
    memcpy(free->path, message->path, sizeof free->path);
    free->segments = message->segments;
    free->accept = message->accept;
    free->content = content;
    return true;
}

/* Answers a request of the server. */
static void answer(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    struct coap_writer writer = {.bytes = agent->reply, .size = sizeof agent->reply};
    uint8_t code, type = message->type == COAP_CONFIRMABLE ? COAP_ACKNOWLEDGEMENT : COAP_NON_CONFIRMABLE;

    coap_begin(&writer, type, COAP_CONTENT, message->id, message->token, message->token_bytes);
    if (!message->understood) {
        code = COAP_BAD_OPTION;
    } else if (message->code == COAP_GET) {
        if (message->observe != COAP_ABSENT) {
            struct coap_writer first = writer; /* the option goes before what it depends on */
            code = read_path(agent, &first, message->path, message->segments, message->accept);
            if (code == COAP_CONTENT && observe(agent, message, content_of(&first))) {
                coap_number_option(&writer, COAP_OBSERVE, ++agent->notified);
            }
        }
        code = read_path(agent, &writer, message->path, message->segments, message->accept);
    } else if (message->segments != 3 || message->path[1] != 0 || object_of(agent, message->path[0]) == 0) {
        code = COAP_NOT_FOUND;
    } else if (message->code == COAP_PUT) {
        code = put(agent, message);
    } else if (message->code == COAP_POST) {
        code = execute(agent, message);
    } else {
        code = COAP_NOT_ALLOWED;
    }
    if (message->block1.bytes != 0) {
        coap_block_option(&writer, COAP_BLOCK1, &message->block1);
    }
    if (writer.overflow) {
        coap_begin(&writer, type, COAP_TOO_LARGE, message->id, message->token, message->token_bytes);
        code = COAP_TOO_LARGE;
    }
    writer.bytes[1] = code;
    agent->last_id = message->id;
    agent->reply_bytes = writer.used;
    agent->port->send(agent->port->context, writer.bytes, writer.used);
}

/* Begins a request of ours. */
static struct coap_writer begin(struct tinymlaas_agent *agent, uint8_t kind, uint8_t code)
{
    struct tinymlaas_exchange *exchange = &agent->exchange;
    struct coap_writer writer = {.bytes = exchange->datagram, .size = sizeof exchange->datagram};
    uint32_t token = agent->port->random(agent->port->context);

    memcpy(exchange->token, &token, sizeof exchange->token);
    exchange->kind = kind;
    exchange->tries = 0;
    coap_begin(&writer, COAP_CONFIRMABLE, code, ++agent->id, exchange->token, sizeof exchange->token);
    return writer;
}

static void send(struct tinymlaas_agent *agent, const struct coap_writer *writer)
{
    struct tinymlaas_exchange *exchange = &agent->exchange;

    exchange->bytes = writer->used;
    exchange->since = agent->port->seconds(agent->port->context);
    agent->port->send(agent->port->context, exchange->datagram, exchange->bytes);
}

static void put_segments(struct coap_writer *writer, const uint8_t *segments, uint32_t bytes)
{
    for (uint32_t at = 0; at < bytes; at += 1u + segments[at]) {
        coap_option(writer, COAP_URI_PATH, segments + at + 1, segments[at]);
    }
}

static void put_query(struct coap_writer *writer, const char *name, const char *text, uint32_t bytes)
{
    char query[8 + LONGEST_TEXT];
    uint32_t begin = (uint32_t)strlen(name);

    bytes = bytes < sizeof query - begin ? bytes : sizeof query - begin;
    memcpy(query, name, begin);
    memcpy(query + begin, text, bytes);
    coap_option(writer, COAP_URI_QUERY, query, begin + bytes);
}

/* Registers, or says that we are still there. */
static void report(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct coap_writer writer = begin(agent, agent->registered ? UPDATE : REGISTER, COAP_POST);
    char lifetime[10];

    agent->changed = false;
    if (agent->registered) {
        put_segments(&writer, agent->location, agent->location_bytes);
    } else {
        coap_option(&writer, COAP_URI_PATH, "rd", 2);
        coap_number_option(&writer, COAP_CONTENT_FORMAT, LINKS);
        put_query(&writer, "ep=", port->endpoint, (uint32_t)strlen(port->endpoint));
    }
    put_query(&writer, "lt=", lifetime, decimal(lifetime, agent->lifetime));
    if (!agent->registered) {
        put_query(&writer, "lwm2m=1.1", "", 0);
        put_query(&writer, "b=U", "", 0);
        if (port->sleeps) {
            put_query(&writer, "Q", "", 0);
        }
        coap_payload(&writer);
        coap_put(&writer, "</>;rt=\"oma.lwm2m\";ct=11542", 27);
        for (uint32_t i = 0; i < objects(agent); i++) {
            uint16_t path[2] = {OBJECTS[i].id, 0};
            coap_put(&writer, ",", 1);
            put_path(&writer, path, 2);
        }
    }
    send(agent, &writer);
}

static bool is_fetching(const struct tinymlaas_agent *agent)
{
    return agent->state == DOWNLOAD_STARTED && agent->source == FROM_URI;
}

static void fetch(struct tinymlaas_agent *agent)
{
    struct coap_block block = {agent->received / agent->block_bytes, agent->block_bytes, false};
    struct coap_writer writer = begin(agent, FETCH, COAP_GET);

    agent->changed = true; /* the server hears how it has ended */
    put_segments(&writer, agent->uri, agent->uri_bytes);
    coap_block_option(&writer, COAP_BLOCK2, &block);
    send(agent, &writer);
}

/* Says that the server did not answer, or refused. */
static void give_up(struct tinymlaas_agent *agent)
{
    uint8_t kind = agent->exchange.kind;

    agent->exchange.kind = IDLE;
    if (kind == FETCH) {
        if (is_fetching(agent)) {
            slots_fail(agent, CONNECTION_LOST);
        }
        return;
    }
    agent->registered = false;
    agent->registered_at = agent->port->seconds(agent->port->context);
    agent->pause = agent->pause * 2 + 1 + agent->port->random(agent->port->context) % 4;
    agent->pause = agent->pause < LONGEST_PAUSE ? agent->pause : LONGEST_PAUSE;
}

static void keep_location(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    agent->location_bytes = 0;
    for (uint32_t i = 0; i < message->locations; i++) {
        const struct coap_text *segment = message->location + i;
        if (segment->count >= sizeof agent->location - agent->location_bytes) {
            return;
        }
        agent->location[agent->location_bytes++] = segment->count;
        memcpy(agent->location + agent->location_bytes, segment->bytes, segment->count);
        agent->location_bytes = (uint8_t)(agent->location_bytes + segment->count);
    }
}

/* Takes the answer to a request of ours. */
static void heard(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint8_t kind = agent->exchange.kind;

    if (kind == FETCH) {
        const struct coap_block *block = &message->block2;
        if (!is_fetching(agent) || message->code != COAP_CONTENT || block->number * block->bytes != agent->received) {
            give_up(agent);
            return;
        }
        agent->exchange.kind = IDLE;
        agent->block_bytes = block->more ? block->bytes : FETCHED_BYTES; /* the server may prefer smaller ones */
        (void)slots_take(agent, message->payload, message->payload_bytes, block->more);
        return;
    }
    if (message->code != (kind == REGISTER ? COAP_CREATED : COAP_CHANGED)) {
        bool forgotten = kind == UPDATE && message->code == COAP_NOT_FOUND;
        give_up(agent);
        agent->pause = forgotten ? 0 : agent->pause;
        return;
    }
    agent->exchange.kind = IDLE;
    if (kind == REGISTER) {
        keep_location(agent, message);
        memset(agent->observed, 0, sizeof agent->observed);
    }
    agent->registered = true;
    agent->registered_at = agent->port->seconds(agent->port->context);
    agent->pause = 0;
}

void tinymlaas_agent_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port)
{
    memset(agent, 0, sizeof *agent);
    agent->port = port;
    agent->lifetime = port->lifetime;
    agent->id = (uint16_t)port->random(port->context);
    slots_start(agent);
}

void tinymlaas_agent_receive(struct tinymlaas_agent *agent, const uint8_t *datagram, uint32_t bytes)
{
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_exchange *exchange = &agent->exchange;
    struct coap_message message;
    bool ours;

    if (!coap_read(&message, datagram, bytes)) {
        return;
    }
    ours = exchange->kind != IDLE && message.token_bytes == sizeof exchange->token &&
           memcmp(message.token, exchange->token, sizeof exchange->token) == 0;
    if (message.code >= 64) {
        if (message.type == COAP_CONFIRMABLE) {
            uint8_t reply[4] = {(uint8_t)(ours ? 0x60 : 0x70), 0, datagram[2], datagram[3]};
            port->send(port->context, reply, sizeof reply);
        }
        if (ours) {
            heard(agent, &message);
        }
    } else if (message.code == COAP_EMPTY) {
        if (message.type == COAP_RESET) { /* the server does not know what it was notified of */
            memset(agent->observed, 0, sizeof agent->observed);
        }
    } else if (message.type <= COAP_NON_CONFIRMABLE) {
        if (agent->reply_bytes != 0 && message.id == agent->last_id &&
            memcmp(message.token, agent->reply + 4, message.token_bytes) == 0) {
            port->send(port->context, agent->reply, agent->reply_bytes);
        } else {
            answer(agent, &message);
        }
    }
}

/* Sends what has changed of one of the paths that the server observes. */
static void notify(struct tinymlaas_agent *agent)
{
    for (struct tinymlaas_observation *at = agent->observed; at < agent->observed + TINYMLAAS_OBSERVATIONS; at++) {
        uint8_t datagram[TINYMLAAS_DATAGRAM_BYTES];
        struct coap_writer writer = {.bytes = datagram, .size = sizeof datagram};
        uint32_t content;

        if (at->segments == 0) {
            continue;
        }
        coap_begin(&writer, COAP_NON_CONFIRMABLE, COAP_CONTENT, ++agent->id, at->token, at->token_bytes);
        coap_number_option(&writer, COAP_OBSERVE, agent->notified + 1);
        read_path(agent, &writer, at->path, at->segments, at->accept);
        content = content_of(&writer);
        if (content != at->content) {
            at->content = content;
            agent->notified++;
            agent->port->send(agent->port->context, datagram, writer.used);
        }
    }
}

uint32_t tinymlaas_agent_tick(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_exchange *exchange = &agent->exchange;
    uint32_t now = port->seconds(port->context);

    if (agent->rebooting) {
        port->reboot(port->context);
    }
    slots_tick(agent);
    if (exchange->kind != IDLE) {
        uint32_t patience = 2u << exchange->tries;
        if (now - exchange->since < patience) {
            return 1;
        }
        if (++exchange->tries > MOST_TRIES) {
            give_up(agent);
            if (port->reconnect != 0) {
                port->reconnect(port->context);
            }
            return 1;
        }
        exchange->since = now;
        port->send(port->context, exchange->datagram, exchange->bytes);
        return 1;
    }
    if (!agent->registered) {
        if (now - agent->registered_at >= agent->pause) {
            report(agent);
        }
        return 1;
    }
    if (is_fetching(agent)) {
        fetch(agent);
        return 1;
    }
    if (agent->changed || now - agent->registered_at >= agent->lifetime - agent->lifetime / 4) {
        report(agent);
        return 1;
    }
    notify(agent);
    return agent->trial || agent->lifetime < 80 ? 1 : 10;
}
