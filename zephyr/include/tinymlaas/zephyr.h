/* Models that are updated over LwM2M or another transport. docs/devices/zephyr.md is the guide, and agent.h has the functions
 * that run a model: tinymlaas_begin, tinymlaas_run, tinymlaas_end and their neighbours. The module starts before main(). */
#ifndef TINYMLAAS_ZEPHYR_H
#define TINYMLAAS_ZEPHYR_H

#include <zephyr/kernel.h>

/* By its path, so that the agent's short file names stay out of the application's include path. */
#include "../../../tinymlaas/devices/agent/updater.h"

#ifdef __cplusplus
extern "C" {
#endif

extern struct tinymlaas_agent tinymlaas_zephyr_agent;

/* Defines a struct tinymlaas_inference with its arena. Each thread that runs the model needs its own. */
#define TINYMLAAS_INFERENCE_DEFINE(name)                                                                               \
    static uint8_t name##_arena[CONFIG_TINYMLAAS_ARENA_SIZE] __aligned(16);                                            \
    static struct tinymlaas_inference name = {                                                                         \
        .agent = &tinymlaas_zephyr_agent, .arena = name##_arena, .arena_bytes = sizeof name##_arena}

/* Tells which model runs, whether it is on trial, and its counters. Any thread may call it. */
void tinymlaas_zephyr_status(struct tinymlaas_status *status);

/* Between these two, any thread may call the tinymlaas_updater_* functions of updater.h on tinymlaas_zephyr_agent,
 * except start and tick. It needs 3 kB of stack for that. */
void tinymlaas_zephyr_lock(void);
void tinymlaas_zephyr_unlock(void);

/* The application may define this to learn that a report is due. The supervising thread calls it without the lock. */
void tinymlaas_zephyr_on_news(void);

/* The application may define this to set optional fields of the port, such as `crashed`, `readable` or `stack_bytes`.
 * It is called once, before main(). */
void tinymlaas_zephyr_configure(struct tinymlaas_port *port);

#ifdef __cplusplus
}
#endif

#endif
