/* A part of agent.c; see agent_part.h. */
#include "agent_exchanges.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "agent_content.h"
#include "agent_packages.h"
#include "agent_requests.h"
#include "agent_resources.h"
#include "objects.h"
#include "resume.h"
#include "slots.h"
#include "slots_types.h"

enum { MAX_RETRANSMISSIONS = 4, MAX_PAUSE_SECONDS = 600, SECONDS_A_DAY = 86400 };

/* Begins a request of ours. */
static struct coap_writer begin_request(struct tinymlaas_agent *agent, uint8_t kind, uint8_t code)
{
    struct tinymlaas_exchange *exchange = &agent->exchange;
    struct coap_writer writer = {.bytes = agent->request, .size = sizeof agent->request};
    uint32_t token = agent->port->random(agent->port->context);

    memcpy(exchange->token, &token, sizeof exchange->token);
    exchange->kind = kind;
    exchange->id = ++agent->id;
    coap_begin(&writer, COAP_CONFIRMABLE, code, exchange->id, exchange->token, sizeof exchange->token);
    return writer;
}

static void send_request(struct tinymlaas_agent *agent, const struct coap_writer *writer)
{
    struct tinymlaas_exchange *exchange = &agent->exchange;

    exchange->bytes = writer->used;
    exchange->tries = 0;
    exchange->acknowledged = false;
    exchange->since = agent->port->seconds(agent->port->context);
    agent->port->send(agent->port->context, agent->request, exchange->bytes);
}

static void put_segments(struct coap_writer *writer, const uint8_t *segments, uint32_t bytes)
{
    for (uint32_t offset = 0; offset < bytes; offset += 1u + segments[offset]) {
        coap_option(writer, COAP_URI_PATH, segments + offset + 1, segments[offset]);
    }
}

static void put_query(struct coap_writer *writer, const char name[3], const char *text, uint32_t bytes)
{
    char query[8 + MAX_TEXT_BYTES];

    bytes = bytes < sizeof query - 3 ? bytes : sizeof query - 3;
    memcpy(query, name, 3);
    memcpy(query + 3, text, bytes);
    coap_option(writer, COAP_URI_QUERY, query, 3 + bytes);
}

/* Writes the links of a registration. Sensors for which the datagram has no room are left out. */
static void put_objects(const struct tinymlaas_port *port, struct coap_writer *writer)
{
    struct sink sink = {writer, 0, UINT32_MAX, 0, 0};
    struct instance instance;

    coap_payload(writer);
    write_to_sink(&sink, "</>;rt=\"oma.lwm2m\";ct=11542", 27);
    for (uint32_t i = 0; find_instance_by_index(port, i, &instance) && !writer->overflow; i++) {
        uint16_t path[2] = {instance.object, instance.number}, before = writer->used;
        if (instance.object == MODULE) {
            write_to_sink(&sink, ",</26241>;ver=1.1", 17);
        }
        put_link(&sink, path, 2);
        writer->used = writer->overflow ? before : writer->used;
    }
}

void send_registration(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    struct coap_writer writer = begin_request(agent, agent->registered ? UPDATE : REGISTER, COAP_POST);
    char lifetime[10];

    agent->changed = false;
    if (agent->registered) {
        put_segments(&writer, agent->location, agent->location_bytes);
    } else {
        coap_option(&writer, COAP_URI_PATH, "rd", 2);
        coap_number_option(&writer, COAP_CONTENT_FORMAT, LINKS);
        put_query(&writer, "ep=", port->endpoint, (uint32_t)strlen(port->endpoint));
    }
    if (!agent->registered || agent->lifetime != agent->told_lifetime) { /* an update has only what has changed */
        put_query(&writer, "lt=", lifetime, format_decimal(lifetime, agent->lifetime));
    }
    agent->told_lifetime = agent->lifetime;
    if (!agent->registered) {
        coap_option(&writer, COAP_URI_QUERY, "lwm2m=1.1", 9);
        coap_option(&writer, COAP_URI_QUERY, "b=U", 3);
        if (port->sleeps) {
            coap_option(&writer, COAP_URI_QUERY, "Q", 1);
        }
        put_objects(port, &writer);
    }
    send_request(agent, &writer);
}

void request_next_block(struct tinymlaas_agent *agent)
{
    struct coap_block block = {agent->fetched / agent->block_bytes, agent->block_bytes, false};
    struct coap_writer writer = begin_request(agent, FETCH, COAP_GET);

    agent->changed = true; /* the server hears how it has ended */
    put_segments(&writer, agent->uri, agent->uri_bytes);
    coap_block_option(&writer, COAP_BLOCK2, &block);
    send_request(agent, &writer);
}

/* Ends the observation whose last notification had this id. */
static void cancel_observation(struct tinymlaas_agent *agent, uint16_t id)
{
    for (struct tinymlaas_observation *observation = agent->observed;
         observation < agent->observed + TINYMLAAS_OBSERVATIONS; observation++) {
        observation->watched = observation->watched && observation->id != id;
    }
}

/* Says that the server did not answer, or refused. */
static void abort_exchange(struct tinymlaas_agent *agent)
{
    uint8_t kind = agent->exchange.kind;

    agent->exchange.kind = IDLE;
    if (kind == NOTIFY) {
        cancel_observation(agent, agent->exchange.id);
    } else if (kind != FETCH) {
        agent->registered = false;
        agent->registered_at = agent->port->seconds(agent->port->context);
        agent->pause = agent->pause * 2 + 1 + agent->port->random(agent->port->context) % 4;
        agent->pause = agent->pause < MAX_PAUSE_SECONDS ? agent->pause : MAX_PAUSE_SECONDS;
    } else if (is_fetching_module(agent)) {
        slots_fail(agent, CONNECTION_LOST);
    } else if (is_fetching_firmware(agent)) {
        set_firmware(agent, FIRMWARE_IDLE, FIRMWARE_CONNECTION_LOST);
    }
}

static void store_location(struct tinymlaas_agent *agent, const struct coap_message *message)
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

void take_response(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint8_t kind = agent->exchange.kind;

    if (kind == FETCH) {
        const struct coap_block *block = &message->block2;
        struct piece piece = {agent->fetched, message->payload, message->payload_bytes, block->more};

        if (!is_fetching(agent) || message->code != COAP_CONTENT || block->number * block->bytes != agent->fetched ||
            !is_block_complete(message, block) ||
            (is_fetching_module(agent) ? write_package(agent, FROM_URI, &piece)
                                       : write_firmware(agent, FROM_URI, &piece)) != COAP_CONTINUE) {
            abort_exchange(agent); /* which leaves alone a package that is complete, or has been refused */
            return;
        }
        agent->exchange.kind = IDLE;
        agent->fetched += message->payload_bytes;
        agent->block_bytes = block->bytes; /* the server may prefer smaller ones */
        return;
    }
    if (message->code != (kind == REGISTER ? COAP_CREATED : COAP_CHANGED)) {
        bool forgotten = kind == UPDATE && message->code == COAP_NOT_FOUND;
        abort_exchange(agent);
        agent->pause = forgotten ? 0 : agent->pause;
        return;
    }
    agent->exchange.kind = IDLE;
    if (kind == REGISTER) {
        store_location(agent, message);
        memset(agent->observed, 0, sizeof agent->observed);
    }
    agent->registered = true;
    agent->registered_at = agent->port->seconds(agent->port->context);
    agent->pause = 0;
}

void take_empty_message(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    struct tinymlaas_exchange *exchange = &agent->exchange;
    bool ours = exchange->kind != IDLE && message->id == exchange->id;

    if (message->type == COAP_RESET && ours) {
        abort_exchange(agent);
    } else if (message->type == COAP_RESET) {
        cancel_observation(agent, message->id);
    } else if (ours && exchange->kind == NOTIFY) {
        exchange->kind = IDLE;
    } else if (ours) { /* the answer is awaited for as long as the request would have been repeated */
        exchange->acknowledged = true;
    }
}

void send_notifications(struct tinymlaas_agent *agent, uint32_t now)
{
    struct tinymlaas_exchange *exchange = &agent->exchange;

    for (struct tinymlaas_observation *observation = agent->observed;
         observation < agent->observed + TINYMLAAS_OBSERVATIONS; observation++) {
        struct coap_writer writer = {.bytes = agent->request, .size = sizeof agent->request};
        struct sink whole = {.digest = TINYMLAAS_DIGEST};
        uint32_t silence = now - observation->sent_at;
        bool confirmable = now - observation->confirmed_at >= SECONDS_A_DAY;

        if (!observation->watched || silence < observation->periods[0] || exchange->kind != IDLE) {
            continue;
        }
        (void)read_path(agent, &whole, observation->path, observation->segments, &observation->accept);
        if (whole.digest == observation->content &&
            (observation->periods[1] == 0 || silence < observation->periods[1])) {
            continue;
        }
        observation->content = whole.digest;
        observation->sent_at = now;
        observation->id = exchange->id = ++agent->id;
        coap_begin(&writer, confirmable ? COAP_CONFIRMABLE : COAP_NON_CONFIRMABLE, COAP_CONTENT, observation->id,
                   observation->token,
                   observation->token_bytes);
        put_observe(agent, &writer);
        (void)put_content(agent, &writer, observation->path, observation->segments, observation->accept, whole.bytes,
                          (struct coap_block){0});
        if (confirmable) {
            observation->confirmed_at = now;
            exchange->kind = NOTIFY;
        }
        send_request(agent, &writer);
    }
}

void retransmit(struct tinymlaas_agent *agent, uint32_t now)
{
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_exchange *exchange = &agent->exchange;

    if (now - exchange->since < 2u << exchange->tries) {
        return;
    }
    exchange->since = now;
    if (++exchange->tries > MAX_RETRANSMISSIONS) {
        abort_exchange(agent);
        if (port->reconnect != 0) {
            port->reconnect(port->context);
        }
    } else if (!exchange->acknowledged) {
        port->send(port->context, agent->request, exchange->bytes);
    }
}

#endif
