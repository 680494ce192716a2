/* The two LwM2M objects through which a module is updated: 9 (software management) and 26241 (object.xml).
 *
 * Their resources are defined here once, for the agent's own CoAP (agent.c) and for Zephyr's LwM2M engine, so nothing
 * here reads or writes a message. */
#ifndef TINYMLAAS_OBJECTS_H
#define TINYMLAAS_OBJECTS_H

#include "agent_part.h"
#include "agent_state.h"
#include "resume.h"
#include "slots.h"

enum { SERVER = 1, DEVICE = 3, FIRMWARE = 5, SOFTWARE = 9, MODULE = 26241 }; /* object.xml describes the last */
enum { MAX_TEXT_BYTES = 120, REPORT = 28 /* a resource of MODULE */ };
/* State and Update Result of object 5, version 1.0. */
enum { FIRMWARE_IDLE, FIRMWARE_DOWNLOADING, FIRMWARE_DOWNLOADED, FIRMWARE_UPDATING, FIRMWARE_APPLIED };
enum { FIRMWARE_CONNECTION_LOST = 4, FIRMWARE_INVALID_URI = 7 };

#ifdef TINYMLAAS_COMPRESSED_IMAGES
enum { DECOMPRESSES = 1 << 25 }; /* the resource that says so */
#else
enum { DECOMPRESSES = 0 };
#endif

#ifdef TINYMLAAS_WEIGHTS_ONLY
enum { NAMES_CODE = 1 << 29 }; /* the resource with the code id */
#else
enum { NAMES_CODE = 0 };
#endif

#ifndef BIT /* Zephyr has the same macro */
#define BIT(n) (1u << (n))
#endif

/* Bit n stands for resource n. */
#define SOFTWARE_READ (BIT(0) | BIT(1) | BIT(7) | BIT(9) | BIT(12))
#define SOFTWARE_WRITTEN (BIT(2) | BIT(3))
#define SOFTWARE_EXECUTED (BIT(4) | BIT(6) | BIT(10) | BIT(11))
#define MODULE_READ \
    (0xfffffu | BIT(22) | BIT(23) | BIT(24) | BIT(26) | BIT(REPORT) | BIT(30) | BIT(31) | DECOMPRESSES | NAMES_CODE)
#define MODULE_WRITTEN BIT(27)
#define MODULE_EXECUTED (BIT(20) | BIT(21))

/* What a resource holds. It starts as zeros, and its kind never depends on the state of the device. */
struct value {
    enum { NUMBER, THOUSANDTHS, CHARACTERS, BYTES, NO_ERRORS } kind;
    uint32_t number, bytes;
    const void *at;
    union {
        char text[MAX_TEXT_BYTES];
        struct tinymlaas_counters counters;
        struct slots_report report;
    } own;
};

/* Writes a number's digits, with no zero behind them; returns how many. */
INTERNAL uint32_t format_decimal(char text[10], uint32_t number);

/* Makes a value a text of at most `max_bytes`. `text` may be null. */
INTERNAL void set_text(struct value *value, const char *text, uint32_t max_bytes);

/* Reads a resource that is a field of the port, if it is one. */
INTERNAL void read_port_field(const struct tinymlaas_port *port, uint16_t object, uint16_t resource,
                              struct value *value);

/* Whether a firmware is on its way, or was when the link was lost. */
INTERNAL bool is_firmware_unfinished(const struct tinymlaas_agent *agent);

/* Reads a resource of the object MODULE into a value that is all zeros. */
INTERNAL void read_module_resource(const struct tinymlaas_agent *agent, uint16_t resource, struct value *value);

/* Reads a resource of the object SOFTWARE into a value that is all zeros. */
INTERNAL void read_software_resource(const struct tinymlaas_agent *agent, uint16_t resource, struct value *value);

/* Takes a piece of an image, of a delta, or of the rest of either; returns the CoAP code of the answer. */
INTERNAL uint8_t write_package(struct tinymlaas_agent *agent, uint8_t source, const struct piece *written);

/* Takes a piece of a resource of MODULE_WRITTEN, which is the key list alone; returns the CoAP code of the answer. */
INTERNAL uint8_t write_resource(struct tinymlaas_agent *agent, uint16_t resource, const struct piece *piece);

/* Executes a resource, `with_one` if its argument is 1; returns the CoAP code of the answer. */
INTERNAL uint8_t execute_resource(struct tinymlaas_agent *agent, uint16_t object, uint16_t resource, bool with_one);

#endif
