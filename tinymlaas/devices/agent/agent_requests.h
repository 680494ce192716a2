/* Answers the server's requests: read, write, execute and observe. */
#ifndef TINYMLAAS_AGENT_REQUESTS_H
#define TINYMLAAS_AGENT_REQUESTS_H

#include "agent_part.h"
#include "agent_state.h"
#include "coap.h"

/* Writes the Observe option, with the next sequence number. */
INTERNAL void put_observe(struct tinymlaas_agent *agent, struct coap_writer *writer);

/* Does a request once, however often it comes (RFC 7252, 4.5). `name` tells it from others. */
INTERNAL void take_request(struct tinymlaas_agent *agent, const struct coap_message *message, uint32_t name);

#endif
