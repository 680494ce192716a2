/* The LwM2M client's entry points.
 *
 * The other jobs are in parts, as agent_part.h explains. They form layers: each calls only those listed before it. */
#define TINYMLAAS_DEFINE_PARTS
#include "agent.h"

#ifndef TINYMLAAS_WITHOUT_LWM2M

#ifndef TINYMLAAS_SEPARATE_PARTS
#include "resume.c"               /* goes on with an interrupted package */
#include "objects.c"              /* the two objects that update a module */
#include "agent_resources.c"      /* all objects and their values */
#include "agent_content.c"        /* text, TLV and links */
#include "agent_packages.c"       /* modules and firmware that arrive */
#include "agent_requests.c"       /* answers the server's requests */
#include "agent_exchanges.c"      /* registers, fetches and notifies */
#endif

#include <string.h>

#include "agent_exchanges.h"
#include "agent_packages.h"
#include "agent_requests.h"
#include "coap.h"
#include "objects.h"
#include "slots.h"
#include "slots_access.h"

void tinymlaas_agent_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port)
{
    memset(agent, 0, sizeof *agent);
    agent->port = port;
    agent->lifetime = port->lifetime;
    agent->id = (uint16_t)port->random(port->context);
    if (port->firmware_kept != 0) {
        port->firmware_kept(port->context, &agent->firmware.bytes, &agent->firmware.crc);
        agent->firmware_result = agent->firmware.bytes != 0 ? FIRMWARE_CONNECTION_LOST : 0;
    }
    slots_start(agent);
}

/* Sends an empty acknowledgement or reset for a datagram. */
static void send_empty(const struct tinymlaas_port *port, uint8_t type, const uint8_t *datagram)
{
    uint8_t reply[4] = {(uint8_t)(0x40 | type << 4), COAP_EMPTY, datagram[2], datagram[3]};

    port->send(port->context, reply, sizeof reply);
}

void tinymlaas_agent_receive(struct tinymlaas_agent *agent, const uint8_t *datagram, uint32_t bytes)
{
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_exchange *exchange = &agent->exchange;
    struct coap_message message;
    bool confirmable = bytes >= 4 && datagram[0] >> 4 == 4, valid = coap_read(&message, datagram, bytes);
    uint32_t name = !valid ? 0 : tinymlaas_digest(TINYMLAAS_DIGEST, datagram + 1, 3u + message.token_bytes);
    uint32_t kind = message.code >> 5;

    if (valid && message.code == COAP_EMPTY && message.type >= COAP_ACKNOWLEDGEMENT) {
        take_empty_message(agent, &message);
    } else if (valid && kind == 0 && message.code != COAP_EMPTY &&
               (confirmable || (message.type == COAP_NON_CONFIRMABLE && message.understood))) {
        take_request(agent, &message, name);
    } else {
        bool ours = valid && message.understood && kind >= 2 && kind <= 5 && message.type != COAP_RESET &&
                    exchange->kind != IDLE && exchange->kind != NOTIFY &&
                    (message.type != COAP_ACKNOWLEDGEMENT || message.id == exchange->id) &&
                    message.token_bytes == sizeof exchange->token &&
                    memcmp(message.token, exchange->token, sizeof exchange->token) == 0;
        agent->last_response = ours ? name : agent->last_response;
        if (confirmable) { /* a ping, and whatever cannot be taken, is reset (RFC 7252, 4.2) */
            send_empty(port, valid && name == agent->last_response ? COAP_ACKNOWLEDGEMENT : COAP_RESET, datagram);
        }
        if (ours) {
            take_response(agent, &message);
        }
    }
    slots_retain(agent);
}

uint32_t tinymlaas_agent_tick(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint32_t now = port->seconds(port->context), pause = 1;

    if (agent->firmware_state == FIRMWARE_UPDATING) {
        apply_firmware(agent);
    }
    if (agent->rebooting) {
        port->reboot(port->context);
        return 1;
    }
    if (now == 0) { /* LwM2M needs a real clock, so read_clock must not count these ticks as time */
        agent->now = 1;
    }
    slots_tick(agent);
    if (agent->exchange.kind != IDLE) {
        retransmit(agent, now);
    } else if (!agent->registered) {
        if (now - agent->registered_at >= agent->pause) {
            send_registration(agent);
        }
    } else if (is_fetching(agent)) {
        request_next_block(agent);
    } else if (agent->changed || now - agent->registered_at >= agent->lifetime - agent->lifetime / 4) {
        send_registration(agent);
    } else {
        send_notifications(agent, now);
        pause = slots_phase(agent) != 0 || agent->lifetime < 80 ? 1 : 10;
    }
    slots_retain(agent);
    return pause;
}

#endif
