/* The exchanges that the agent begins: it registers, fetches and notifies. */
#ifndef TINYMLAAS_AGENT_EXCHANGES_H
#define TINYMLAAS_AGENT_EXCHANGES_H

#include "agent_part.h"
#include "agent_state.h"
#include "coap.h"

/* Registers, or says that we are still there. */
INTERNAL void send_registration(struct tinymlaas_agent *agent);

/* Asks the server for the next block of the package that is fetched. */
INTERNAL void request_next_block(struct tinymlaas_agent *agent);

/* Takes the answer to a request of ours. */
INTERNAL void take_response(struct tinymlaas_agent *agent, const struct coap_message *message);

/* Takes an empty acknowledgement or a reset (RFC 7252, 4.2; RFC 7641, 3.6). */
INTERNAL void take_empty_message(struct tinymlaas_agent *agent, const struct coap_message *message);

/* Sends what the server observes, if it has changed or is due. Once a day the server must confirm that it still
 * listens (RFC 7641, 4.5). */
INTERNAL void send_notifications(struct tinymlaas_agent *agent, uint32_t now);

/* Sends the open request again if its time has come, and gives up after the last try (RFC 7252, 4.2). */
INTERNAL void retransmit(struct tinymlaas_agent *agent, uint32_t now);

#endif
