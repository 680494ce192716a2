/* A part of agent.c; see agent_part.h. */
#include "objects.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "coap.h"
#include "delta.h"
#include "slots_access.h"
#include "slots_types.h"

/* The resources that are fields of the port; the low byte tells their objects apart. */
enum { STRING, BYTE, WORD };
#define FIELD(object, resource, kind, name) {(object) & 0xff, resource, kind, offsetof(struct tinymlaas_port, name)}
static const struct field {
    uint8_t object, resource;
    uint16_t kind : 2, offset : 14;
} FIELDS[] = {
    FIELD(DEVICE, 0, STRING, maker),       FIELD(DEVICE, 1, STRING, model),    FIELD(DEVICE, 2, STRING, serial),
    FIELD(DEVICE, 3, STRING, firmware),    FIELD(MODULE, 0, STRING, board),    FIELD(MODULE, 1, STRING, core),
    FIELD(MODULE, 2, BYTE, fpu),           FIELD(MODULE, 3, BYTE, mve),        FIELD(MODULE, 4, BYTE, dsp),
    FIELD(MODULE, 5, WORD, arena_bytes),   FIELD(MODULE, 6, WORD, slot_bytes), FIELD(MODULE, 7, STRING, system),
    FIELD(MODULE, 8, STRING, peripherals), FIELD(MODULE, 13, BYTE, float_abi),  FIELD(MODULE, 16, STRING, interface),
    FIELD(MODULE, 18, WORD, stack_bytes),
};

uint32_t format_decimal(char text[10], uint32_t number)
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

void set_text(struct value *value, const char *text, uint32_t max_bytes)
{
    value->kind = CHARACTERS;
    value->at = text;
    while (text != 0 && value->bytes < max_bytes && text[value->bytes] != 0) {
        value->bytes++;
    }
}

void read_port_field(const struct tinymlaas_port *port, uint16_t object, uint16_t resource, struct value *value)
{
    for (const struct field *field = FIELDS; field < FIELDS + sizeof FIELDS / sizeof *FIELDS; field++) {
        const void *at = (const uint8_t *)port + field->offset;
        if (field->object != (uint8_t)object || field->resource != resource) {
            continue;
        }
        if (field->kind == STRING) {
            set_text(value, *(const char *const *)at, MAX_TEXT_BYTES);
        } else {
            value->number = field->kind == BYTE ? *(const uint8_t *)at : *(const uint32_t *)at;
        }
    }
}

bool is_firmware_unfinished(const struct tinymlaas_agent *agent)
{
    return agent->firmware_state == FIRMWARE_DOWNLOADING || agent->firmware_result == FIRMWARE_CONNECTION_LOST;
}

NOINLINE void read_module_resource(const struct tinymlaas_agent *agent, uint16_t resource, struct value *value)
{
    const struct tinymlaas_image *module = slots_running(agent);
    uint32_t version;

    switch (resource) {
    case 9: /* the module that runs: its version, and its content's digest */
        value->number = module != 0 ? module->version : 0;
        break;
    case 10:
        value->kind = BYTES;
        value->at = module != 0 ? module->content_digest : 0;
        value->bytes = module != 0 ? sizeof module->content_digest : 0;
        break;
    case 11:
        value->number = agent->floor;
        break;
    case 12: /* how far a package has come */
        value->number = agent->received;
        break;
    case 14:
        value->number = sizeof agent->port->slots / sizeof *agent->port->slots;
        break;
    case 15:
        set_text(value, module != 0 ? module->name : 0, sizeof module->name);
        break;
    case 17:
        if (module != 0) {
            (void)tinymlaas_module_interface(module, value->own.text, MAX_TEXT_BYTES, 0);
        }
        set_text(value, value->own.text, MAX_TEXT_BYTES);
        break;
    case 19:
        value->number = slots_phase(agent);
        break;
    case 22:
        value->number = slots_fault(agent, &version);
        break;
    case 23:
        (void)slots_fault(agent, &value->number);
        break;
    case 24:
        slots_counters(agent, &value->own.counters);
        value->kind = BYTES;
        value->at = &value->own.counters;
        value->bytes = sizeof value->own.counters;
        break;
    case 26:
        value->kind = BYTES;
        value->at = value->own.text;
        value->bytes = slots_keys(agent, (uint8_t *)value->own.text);
        break;
    case REPORT:
        value->kind = BYTES;
        value->at = &value->own.report;
        value->bytes = slots_report(agent, &value->own.report);
        break;
#ifdef TINYMLAAS_WEIGHTS_ONLY
    case 29:
        value->kind = BYTES;
        if (agent->port->code != 0) {
            slots_name_code(agent->port->code, (uint8_t *)value->own.text);
            value->at = value->own.text;
            value->bytes = CODE_NAME_BYTES;
        }
        break;
#endif
    case 30:
        value->number = slots_scaled(agent);
        break;
    case 31: /* bytes and CRC of an unfinished module, and of an unfinished firmware */
        memcpy(value->own.text, &agent->package, slots_unfinished(agent) ? 8 : 0);
        memcpy(value->own.text + 8, &agent->firmware, is_firmware_unfinished(agent) ? 8 : 0);
        value->kind = BYTES;
        value->at = value->own.text;
        value->bytes = 16;
        break;
    default:
        read_port_field(agent->port, MODULE, resource, value);
    }
}

void read_software_resource(const struct tinymlaas_agent *agent, uint16_t resource, struct value *value)
{
    uint8_t slot = agent->state >= DELIVERED ? agent->receiving : agent->active;
    const struct tinymlaas_image *package = slot == SLOT_NONE ? 0 : slots_image(agent, slot);

    switch (resource) {
    case 0:
        set_text(value, package != 0 ? package->name : 0, sizeof package->name);
        break;
    case 1: /* a string, by the object's definition */
        set_text(value, value->own.text, package != 0 ? format_decimal(value->own.text, package->version) : 0);
        break;
    case 7:
        value->number = agent->state;
        break;
    case 9:
        value->number = agent->result;
        break;
    default:
        value->number = agent->active == agent->receiving;
    }
}

uint8_t write_package(struct tinymlaas_agent *agent, uint8_t source, const struct piece *written)
{
    struct piece piece = *written;
    bool taken, rest = resume_adjust_offset(&agent->package, &piece);

    if (written->offset == 0 && !(rest ? slots_reopen : slots_open)(agent, source)) {
        return COAP_UNAVAILABLE;
    }
    if ((agent->state != DOWNLOAD_STARTED && agent->state != DELIVERED) || piece.offset > agent->package.bytes ||
        source != agent->source) {
        return COAP_INCOMPLETE;
    }
    /* A block that comes again is not written again, nor is what is left of a delta that is complete. */
    if (piece.offset == agent->package.bytes && agent->state == DOWNLOAD_STARTED) {
        slots_count(&agent->package, piece.data, piece.bytes);
        taken = source == FROM_DELTA ? delta_take(agent, piece.data, piece.bytes, piece.offset == 0, piece.more)
                                     : slots_take(agent, piece.data, piece.bytes, piece.more);
        if (!taken) {
            return agent->result == NOT_ENOUGH_STORAGE ? COAP_TOO_LARGE : COAP_BAD_REQUEST;
        }
    }
    return piece.more ? COAP_CONTINUE : COAP_CHANGED;
}

uint8_t write_resource(struct tinymlaas_agent *agent, uint16_t resource, const struct piece *piece)
{
    uint8_t result = slots_trust(agent, piece->offset, piece->data, piece->bytes, piece->more);

    (void)resource;
    if (result == 0) {
        return piece->more ? COAP_CONTINUE : COAP_CHANGED;
    }
    return result == KEYS_BUSY              ? COAP_UNAVAILABLE
           : result == INSTALLATION_FAILURE ? COAP_INTERNAL_ERROR
                                            : COAP_BAD_REQUEST;
}

static uint8_t to_coap_code(const struct tinymlaas_agent *agent, bool done)
{
    return done ? COAP_CHANGED : agent->fault == TINYMLAAS_FLASH_ERROR ? COAP_INTERNAL_ERROR : COAP_BAD_REQUEST;
}

NOINLINE uint8_t execute_resource(struct tinymlaas_agent *agent, uint16_t object, uint16_t resource, bool with_one)
{
    uint8_t slot;

    switch (object << 8 | resource) {
    case SOFTWARE << 8 | 4: /* install; with the argument 1 also a module with other inputs or outputs */
        return agent->state != DELIVERED ? COAP_NOT_ALLOWED : to_coap_code(agent, slots_install(agent, with_one));
    case SOFTWARE << 8 | 6: /* uninstall; with the argument 1 only to make room for an update */
        if (agent->trial) {
            return COAP_UNAVAILABLE;
        }
        slots_fail(agent, RESULT_INITIAL);
        return to_coap_code(agent, with_one || slots_stop(agent));
    case SOFTWARE << 8 | 10: /* activate */
        if (agent->state != INSTALLED) {
            return COAP_NOT_ALLOWED;
        }
        return to_coap_code(agent, agent->trial || agent->active == agent->receiving ||
                            slots_try(agent, agent->receiving));
    case SOFTWARE << 8 | 11: /* deactivate */
        return agent->state != INSTALLED || agent->trial ? COAP_NOT_ALLOWED : to_coap_code(agent, slots_stop(agent));
    case MODULE << 8 | 20: /* back to the former module, which is tested again */
        if (agent->trial) {
            return COAP_UNAVAILABLE;
        }
        slot = slots_former(agent);
        return slot == SLOT_NONE ? COAP_NOT_ALLOWED : to_coap_code(agent, slots_try(agent, slot));
    case MODULE << 8 | 21: /* confirm, unless the firmware has rejected it just now */
        if (agent->trial) {
            return COAP_UNAVAILABLE;
        }
        agent->decision = agent->decision != 0 ? agent->decision : CONFIRMED;
        slots_tick(agent);
        return COAP_CHANGED;
    default:
        return COAP_NOT_ALLOWED;
    }
}

#endif
