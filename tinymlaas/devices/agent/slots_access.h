/* Reads where the images are, and how things stand. The transports use these functions too. */
#ifndef TINYMLAAS_SLOTS_ACCESS_H
#define TINYMLAAS_SLOTS_ACCESS_H

#include "agent_state.h"

/* The firmware's updatable module, or null. Like the next macro, it is a constant without TINYMLAAS_WEIGHTS_ONLY. */
#ifdef TINYMLAAS_WEIGHTS_ONLY
#define slots_code(port) ((port)->code)
#else
#define slots_code(port) ((void)(port), (const struct tinymlaas_code *)0)
#endif

/* How many bytes of an image are checked before any is written. */
#define slots_head_bytes(port) \
    ((uint32_t)(sizeof(struct tinymlaas_image) + (slots_code(port) != 0 ? sizeof(struct tinymlaas_weights) : 0)))

/* Tells one firmware's linked weights from another's. It takes the place of their image's signature. */
struct linked_id {
    uint32_t code;    /* the start of the code id */
    uint32_t weights; /* the start of their SHA-256; 0 if an earlier release has written NAME_code.c */
};

/* Returns the id of this firmware's linked weights, or zeros if it has none. */
struct linked_id slots_linked_id(const struct tinymlaas_port *port);

#ifdef TINYMLAAS_WEIGHTS_ONLY
enum { CODE_NAME_BYTES = TINYMLAAS_CODE_ID_BYTES + sizeof(struct linked_id) };

/* Writes what the server is told of the firmware's module: its code id, and then the id of its linked weights. */
void slots_name_code(const struct tinymlaas_code *code, uint8_t name[CODE_NAME_BYTES]);
#endif

/* Whether `slot` stands for the weights that are linked into the firmware. */
bool slots_is_linked(const struct tinymlaas_agent *agent, uint8_t slot);

/* Returns the image at the start of a slot, or that of the linked weights. Nothing is verified. */
const struct tinymlaas_image *slots_image(const struct tinymlaas_agent *agent, uint8_t slot);

/* Whether a module runs on trial. One that is suspended does not. */
bool slots_is_on_trial(const struct tinymlaas_agent *agent);

/* 0: the running module is confirmed, or there is none; 1: a self-test is due; 2: the running module is on trial. */
uint8_t slots_phase(const struct tinymlaas_agent *agent);

/* Returns a bit for each tensor whose scale may change in an update (tinymlaas_scaled_bit). */
uint32_t slots_scaled(const struct tinymlaas_agent *agent);

#endif
