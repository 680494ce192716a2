/* A part of agent.c; see agent_part.h. */
#include "agent_packages.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "agent_content.h"
#include "objects.h"
#include "slots.h"
#include "slots_types.h"

bool write_uri(struct tinymlaas_agent *agent, const struct coap_message *message)
{
    uint32_t bytes, slashes = 0, length = 0;
    const uint8_t *text = find_single_value(message, &bytes);

    agent->uri_bytes = 0;
    agent->fetched = 0;
    agent->block_bytes = FETCHED_BYTES;
    if (text == 0 || bytes < 8 || memcmp(text, "coap", 4) != 0) {
        return false;
    }
    for (uint32_t i = 0; i < bytes; i++) {
        if (text[i] == '/' && ++slashes >= 3) {
            length = agent->uri_bytes++;
            if (length >= sizeof agent->uri) {
                return false;
            }
            agent->uri[length] = 0;
        } else if (slashes >= 3) {
            if (agent->uri_bytes == sizeof agent->uri) {
                return false;
            }
            agent->uri[agent->uri_bytes++] = text[i];
            agent->uri[length]++;
        }
    }
    return agent->uri_bytes > 1;
}

NOINLINE bool is_fetching_module(const struct tinymlaas_agent *agent)
{
    return agent->state == DOWNLOAD_STARTED && agent->source == FROM_URI;
}

bool is_fetching_firmware(const struct tinymlaas_agent *agent)
{
    return agent->firmware_state == FIRMWARE_DOWNLOADING && agent->firmware_source == FROM_URI;
}

bool is_fetching(const struct tinymlaas_agent *agent)
{
    return is_fetching_module(agent) || is_fetching_firmware(agent);
}

bool is_block_complete(const struct coap_message *message, const struct coap_block *block)
{
    return !block->more || message->payload_bytes == block->bytes;
}

uint8_t take_pushed_piece(struct tinymlaas_agent *agent, const struct coap_message *message, const struct piece *piece)
{
    if (piece->offset == 0 && agent->exchange.kind == FETCH) {
        return COAP_UNAVAILABLE;
    }
    return write_package(agent, message->content_format == DELTA ? FROM_DELTA : FROM_PUSH, piece);
}

void set_firmware(struct tinymlaas_agent *agent, uint8_t state, uint8_t result)
{
    agent->firmware_touched = true;
    agent->firmware_state = state;
    agent->firmware_result = result;
}

/* Begins a firmware. With `keeping`, what has come of an unfinished one stays, in case its rest follows. */
static void open_firmware(struct tinymlaas_agent *agent, uint8_t source, bool keeping)
{
    if (!keeping || !is_firmware_unfinished(agent)) {
        agent->firmware.bytes = agent->firmware.crc = 0;
    }
    set_firmware(agent, FIRMWARE_DOWNLOADING, 0);
    agent->firmware_source = source;
}

uint8_t write_firmware(struct tinymlaas_agent *agent, uint8_t source, struct piece *piece)
{
    const struct tinymlaas_port *port = agent->port;
    bool first = piece->offset == 0, rest = resume_adjust_offset(&agent->firmware, piece);

    if (first) {
        open_firmware(agent, source, rest);
    }
    if (agent->firmware_state == FIRMWARE_IDLE || agent->firmware_source != source ||
        piece->offset > agent->firmware.bytes) {
        return COAP_INCOMPLETE;
    }
    if (piece->offset == agent->firmware.bytes && agent->firmware_state == FIRMWARE_DOWNLOADING) {
        uint8_t result = port->firmware_write(port->context, piece->offset, piece->data, piece->bytes, !piece->more);

        slots_count(&agent->firmware, piece->data, piece->bytes);
        if (result != 0) {
            agent->firmware.bytes = 0;
            set_firmware(agent, FIRMWARE_IDLE, result);
            return COAP_BAD_REQUEST; /* not 4.13, which would ask for smaller blocks; the result says why */
        }
        agent->firmware_state = piece->more ? FIRMWARE_DOWNLOADING : FIRMWARE_DOWNLOADED;
    }
    return piece->more ? COAP_CONTINUE : COAP_CHANGED;
}

uint8_t put_firmware(struct tinymlaas_agent *agent, const struct coap_message *message, struct piece *piece)
{
    uint32_t bytes;
    const uint8_t *text = find_single_value(message, &bytes);

    if (agent->firmware_state >= FIRMWARE_UPDATING) {
        return COAP_NOT_ALLOWED;
    }
    if (message->block1.number == 0 && (bytes == 0 || (bytes == 1 && text != 0 && *text == 0))) { /* cancels */
        set_firmware(agent, FIRMWARE_IDLE, 0);
        return COAP_CHANGED;
    }
    if (message->path[2] == 0) {
        return message->content_format == COAP_ABSENT || message->content_format == OPAQUE
                   ? write_firmware(agent, FROM_PUSH, piece)
                   : COAP_WRONG_FORMAT;
    }
    if (agent->exchange.kind == FETCH || is_fetching_module(agent)) {
        return COAP_UNAVAILABLE;
    }
    if (!write_uri(agent, message)) {
        set_firmware(agent, FIRMWARE_IDLE, FIRMWARE_INVALID_URI);
        return COAP_BAD_REQUEST;
    }
    open_firmware(agent, FROM_URI, true);
    return COAP_CHANGED;
}

void apply_firmware(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint8_t result = port->firmware_apply != 0 ? port->firmware_apply(port->context) : 0;

    set_firmware(agent, result != 0 ? FIRMWARE_DOWNLOADED : FIRMWARE_APPLIED, result);
    agent->rebooting = result == 0 && port->reboot != 0;
    agent->changed = result != 0;
}

#endif
