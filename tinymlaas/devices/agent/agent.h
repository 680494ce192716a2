/* A LwM2M 1.1 client that keeps one inference module up to date, in two slots of flash.
 *
 * It knows no operating system, no heap and no driver: what it needs are the functions of a port. One thread,
 * the agent's, hands it every datagram of the server (tinymlaas_agent_receive) and calls tinymlaas_agent_tick
 * a few times a second. Any other thread may infer; see agent_inference.h. docs/devices/device-agent.md says how to begin.
 * Firmware with a transport of its own uses updater.h in the place of the tinymlaas_agent_* functions. */
#ifndef TINYMLAAS_AGENT_H
#define TINYMLAAS_AGENT_H

#include "agent_inference.h"
#include "agent_port.h"
#include "agent_state.h"
#include "scales.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Begins: finds the module that was active. */
void tinymlaas_agent_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port);

/* Takes a datagram from the server. */
void tinymlaas_agent_receive(struct tinymlaas_agent *agent, const uint8_t *datagram, uint32_t bytes);

/* Does what is due; returns after how many seconds to call again at the latest. */
uint32_t tinymlaas_agent_tick(struct tinymlaas_agent *agent);

#ifdef __cplusplus
}
#endif

#endif
