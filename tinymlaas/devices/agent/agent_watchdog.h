/* Lets the firmware feed its watchdog during the agent's long work. Define TINYMLAAS_FEED_WATCHDOG in
 * agent_options.h, as the name of a C function `void name(void)`. Any thread that calls the agent may call it. */
#ifndef TINYMLAAS_AGENT_WATCHDOG_H
#define TINYMLAAS_AGENT_WATCHDOG_H

#include "agent_options.h"

#ifdef __cplusplus
extern "C" {
#endif

#ifdef TINYMLAAS_FEED_WATCHDOG
void TINYMLAAS_FEED_WATCHDOG(void);
#define tinymlaas_show_progress() TINYMLAAS_FEED_WATCHDOG()
#else
#define tinymlaas_show_progress() ((void)0)
#endif

#ifdef __cplusplus
}
#endif

#endif
