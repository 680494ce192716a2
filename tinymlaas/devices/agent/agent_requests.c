/* A part of agent.c; see agent_part.h. */
#include "agent_requests.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "agent_content.h"
#include "agent_packages.h"
#include "agent_resources.h"
#include "objects.h"
#include "resume.h"
#include "slots.h"
#include "slots_types.h"

static bool write_lifetime(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint32_t bytes, number = 0;
    const uint8_t *cursor = find_single_value(message, &bytes);

    if (cursor == 0 || bytes == 0 || bytes > 9) {
        return false;
    }
    for (uint32_t i = 0; i < bytes; i++) {
        if (message->content_format == TLV) {
            number = number << 8 | cursor[i];
        } else if (cursor[i] >= '0' && cursor[i] <= '9') {
            number = number * 10 + cursor[i] - '0';
        } else {
            return false;
        }
    }
    if (number != 0) {
        agent->lifetime = number;
        agent->changed = true;
    }
    return number != 0;
}

NOINLINE static uint8_t handle_put(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint16_t format = message->content_format;
    struct piece piece = {message->block1.number * message->block1.bytes, message->payload, message->payload_bytes,
                          message->block1.more};

    if (!is_block_complete(message, &message->block1)) {
        return COAP_BAD_REQUEST;
    }
    if (message->path[0] == FIRMWARE && message->path[2] < 2) {
        return put_firmware(agent, message, &piece);
    }
    if (message->payload_bytes == 0 && message->block1.number == 0) { /* nothing to write */
        return COAP_CHANGED;
    }
    switch (message->path[0] << 8 | message->path[2]) {
    case SERVER << 8 | 1:
        if (format != COAP_ABSENT && format != TEXT && format != TLV) {
            return COAP_WRONG_FORMAT;
        }
        return write_lifetime(agent, message) ? COAP_CHANGED : COAP_BAD_REQUEST;
    case SOFTWARE << 8 | 2:
        if (format != COAP_ABSENT && format != OPAQUE && format != DELTA) {
            return COAP_WRONG_FORMAT;
        }
        return take_pushed_piece(agent, message, &piece);
    case SOFTWARE << 8 | 3:
        if (agent->exchange.kind == FETCH || is_fetching_firmware(agent) || agent->trial) {
            return COAP_UNAVAILABLE;
        }
        if (!write_uri(agent, message)) {
            slots_fail(agent, INVALID_URI);
            return COAP_BAD_REQUEST;
        }
        return slots_reopen(agent, FROM_URI) ? COAP_CHANGED : COAP_UNAVAILABLE;
    case MODULE << 8 | 27:
        return write_resource(agent, 27, &piece);
    default:
        return COAP_NOT_ALLOWED;
    }
}

static uint8_t handle_execute(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    bool with_one = message->payload_bytes > 0 && message->payload[0] == '1';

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
    case FIRMWARE << 8 | 2: /* update, at the next tick */
        if (agent->firmware_state != FIRMWARE_DOWNLOADED) {
            return COAP_NOT_ALLOWED;
        }
        set_firmware(agent, FIRMWARE_UPDATING, 0);
        return COAP_CHANGED;
    default:
        return execute_resource(agent, message->path[0], message->path[2], with_one);
    }
}

/* Returns the entry of a message's path, or makes one; null if all are in use. */
static struct tinymlaas_observation *find_observation(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    struct tinymlaas_observation *free = 0;

    for (struct tinymlaas_observation *observation = agent->observed;
         observation < agent->observed + TINYMLAAS_OBSERVATIONS; observation++) {
        if (observation->segments == message->segments &&
            memcmp(observation->path, message->path, sizeof observation->path) == 0) {
            return observation;
        }
        if (!observation->watched && (free == 0 || observation->segments == 0)) {
            free = observation;
        }
    }
    if (free != 0) {
        memset(free, 0, sizeof *free);
        memcpy(free->path, message->path, sizeof free->path);
        free->segments = message->segments;
    }
    return free;
}

static uint8_t write_attributes(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    struct tinymlaas_observation *observation = find_observation(agent, message);

    for (uint32_t i = 0; observation != 0 && i < 2; i++) {
        observation->periods[i] = message->periods[i] != 0 ? message->periods[i] - 1 : observation->periods[i];
    }
    return observation != 0 ? COAP_CHANGED : COAP_INTERNAL_ERROR;
}

void put_observe(struct tinymlaas_agent *agent, struct coap_writer *writer)
{
    coap_number_option(writer, COAP_OBSERVE, ++agent->notified & 0xffffff); /* RFC 7641, 4.4 */
}

static uint8_t handle_get(struct tinymlaas_agent *agent, struct coap_writer *writer, const struct coap_message *message)
{
    struct sink whole = {.digest = TINYMLAAS_DIGEST};
    uint16_t format = message->accept;
    uint8_t code = read_path(agent, &whole, message->path, message->segments, &format);
    struct tinymlaas_observation *observation;

    if (code != COAP_CONTENT) {
        return code;
    }
    observation = message->observe == COAP_ABSENT ? 0 : find_observation(agent, message);
    if (observation != 0) {
        observation->watched = message->observe == 0;
        memcpy(observation->token, message->token, message->token_bytes);
        observation->token_bytes = message->token_bytes;
        observation->accept = format;
        observation->content = whole.digest;
        observation->sent_at = observation->confirmed_at = agent->port->seconds(agent->port->context);
        if (observation->watched) {
            put_observe(agent, writer);
        }
    }
    return put_content(agent, writer, message->path, message->segments, format, whole.bytes, message->block2);
}

/* Answers a request of the server. */
NOINLINE static void answer_request(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    struct coap_writer writer = {.bytes = agent->reply, .size = sizeof agent->reply};
    bool confirmable = message->type == COAP_CONFIRMABLE;
    uint8_t code = COAP_NOT_ALLOWED, type = confirmable ? COAP_ACKNOWLEDGEMENT : COAP_NON_CONFIRMABLE;
    uint16_t id = confirmable ? message->id : ++agent->id; /* only an acknowledgement echoes it (RFC 7252, 4.4) */
    struct instance instance;

    coap_begin(&writer, type, COAP_CONTENT, id, message->token, message->token_bytes);
    if (!message->understood) {
        code = COAP_BAD_OPTION;
    } else if (message->foreign || !find_instance(agent->port, message->path, message->segments, &instance)) {
        code = message->code > COAP_PUT + 1 ? COAP_NOT_ALLOWED : COAP_NOT_FOUND; /* unknown methods: RFC 7252, 5.8 */
    } else if (message->code == COAP_GET) {
        code = handle_get(agent, &writer, message);
    } else if (message->code == COAP_PUT && message->has_query && message->payload_bytes == 0) {
        code = write_attributes(agent, message);
    } else if (message->segments == 3 && instance.sensor == 0 && message->code <= COAP_PUT) {
        code = message->code == COAP_PUT ? handle_put(agent, message) : handle_execute(agent, message);
    }
    code = writer.overflow ? COAP_INTERNAL_ERROR : code;
    if (code >= COAP_BAD_REQUEST) { /* with no Block1: on 4.13 that asks for smaller blocks (RFC 7959, 2.9.3) */
        coap_begin(&writer, type, code, id, message->token, message->token_bytes);
    } else if (message->block1.bytes != 0 && message->code != COAP_GET) {
        coap_block_option(&writer, COAP_BLOCK1, &message->block1);
    }
    writer.bytes[1] = code;
    agent->reply_bytes = writer.used;
    agent->port->send(agent->port->context, writer.bytes, writer.used);
}

void take_request(struct tinymlaas_agent *agent, const struct coap_message *message, uint32_t name)
{
    enum { REMEMBERED_REQUESTS = sizeof agent->done / sizeof *agent->done };

    if (agent->reply_bytes != 0 && name == agent->last_request) {
        if (message->type == COAP_CONFIRMABLE) {
            agent->port->send(agent->port->context, agent->reply, agent->reply_bytes);
        }
        return;
    }
    if (message->code != COAP_GET) {
        for (uint32_t i = 0; i < REMEMBERED_REQUESTS; i++) {
            if (agent->done[i] == name) {
                return; /* a late copy: the server has gone on to other requests */
            }
        }
        memmove(agent->done + 1, agent->done, sizeof agent->done - sizeof name);
        agent->done[0] = name;
    }
    agent->last_request = name;
    answer_request(agent, message);
}

#endif
