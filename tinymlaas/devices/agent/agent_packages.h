/* Takes a module or a firmware that the server pushes, or the URI of one to fetch. */
#ifndef TINYMLAAS_AGENT_PACKAGES_H
#define TINYMLAAS_AGENT_PACKAGES_H

#include "agent_part.h"
#include "agent_state.h"
#include "coap.h"
#include "resume.h"

enum { IDLE, REGISTER, UPDATE, FETCH, NOTIFY }; /* the kinds of an exchange */
enum { FETCHED_BYTES = 512 };

/* Keeps the path of a URI coap://server/path, segment by segment: packages are fetched from the server itself. */
INTERNAL bool write_uri(struct tinymlaas_agent *agent, const struct coap_message *message);

/* Whether the agent is fetching a module from a URI. */
INTERNAL bool is_fetching_module(const struct tinymlaas_agent *agent);

/* Whether it is fetching a firmware. */
INTERNAL bool is_fetching_firmware(const struct tinymlaas_agent *agent);

/* Whether it is fetching either. */
INTERNAL bool is_fetching(const struct tinymlaas_agent *agent);

/* Whether a block that is not the last is as long as it says (RFC 7959, 2.2). */
INTERNAL bool is_block_complete(const struct coap_message *message, const struct coap_block *block);

/* Takes a piece of a module that the server pushes; returns the code of the answer. */
INTERNAL uint8_t take_pushed_piece(struct tinymlaas_agent *agent, const struct coap_message *message,
                                   const struct piece *piece);

/* Sets State and Update Result of object 5. */
INTERNAL void set_firmware(struct tinymlaas_agent *agent, uint8_t state, uint8_t result);

/* Hands a piece of a firmware, or of its rest, to the firmware's updater; returns the code of the answer. */
INTERNAL uint8_t write_firmware(struct tinymlaas_agent *agent, uint8_t source, struct piece *piece);

/* Takes a piece of a firmware, its URI, or a cancellation; returns the code of the answer. */
INTERNAL uint8_t put_firmware(struct tinymlaas_agent *agent, const struct coap_message *message, struct piece *piece);

/* Asks the firmware's updater to take the downloaded firmware, and prepares the reboot. */
INTERNAL void apply_firmware(struct tinymlaas_agent *agent);

#endif
