/* Keeps a copy of the whole agent in retained RAM, so that a wake goes on where the device fell asleep.
 * A part of slots.c.
 *
 * The agent does not know when the firmware will sleep, so it renews the copy at the end of each call. The copy is
 * void while flash is written and while a module runs: a reset there is never taken for a wake. */
#ifndef TINYMLAAS_SLOTS_SLEEP_H
#define TINYMLAAS_SLOTS_SLEEP_H

#include <string.h>

#include "counters.h"
#include "slots_lock.h"
#include "slots_types.h"

/* Leaves out spaces. `text` may be null. */
static uint32_t digest_text(uint32_t digest, const char *text)
{
    for (; text != 0 && *text != 0; text++) {
        digest = tinymlaas_digest(digest, text, *text != ' ');
    }
    return digest;
}

/* It is never 0. It covers the port, its keys and its version, so that another firmware does not take over the copy:
 * one that differs only in such constants has the same addresses. */
static uint32_t state_checksum(const struct tinymlaas_port *port)
{
    uint32_t check = digest_words(first_digest(port), port, sizeof *port);

    check = digest_words(check, port->keys.keys, port->keys.count * (uint32_t)sizeof *port->keys.keys);
    if (port->keys.root != 0) {
        check = digest_words(check, port->keys.root, sizeof *port->keys.keys);
    }
    check = digest_text(digest_text(check, port->firmware), port->interface);
    return digest_words(check, &port->retained_state->agent, sizeof(struct tinymlaas_agent)) | 1;
}

static void invalidate_state(const struct tinymlaas_agent *agent)
{
    if (agent->port->retained_state != 0) {
        *(volatile uint32_t *)&agent->port->retained_state->check = 0;
    }
}

/* Call it before flash is changed. No thread renews the copy then, until the agent's thread calls slots_retain.
 * Returns whether flash may be changed. */
static bool begin_writing(struct tinymlaas_agent *agent)
{
    lock(agent);
    agent->is_writing = true;
    invalidate_state(agent);
    unlock(agent);
    return !agent->is_read_only;
}

/* Whether a wake may go on from this state. The firmware's own updater has state too, which is not in the copy. */
NOINLINE static bool is_at_rest(const struct tinymlaas_agent *agent)
{
#ifdef TINYMLAAS_WEIGHTS_ONLY
    if (agent->holders[SLOT_LINKED] != 0) {
        return false;
    }
#endif
    return (agent->is_writing | agent->firmware_touched | agent->rebooting | agent->holders[0] | agent->holders[1] |
            (agent->verdict == TESTING)) == 0;
}

static void retain_state(const struct tinymlaas_agent *agent)
{
    struct tinymlaas_retained_state *copy = agent->port->retained_state;
    uint32_t check;

    if (copy == 0) {
        return;
    }
    copy->agent = *agent; /* this takes too long for the lock, so another thread may have begun its work meanwhile */
    check = state_checksum(agent->port);
    lock(agent);
    copy->check = is_at_rest(&copy->agent) && is_at_rest(agent) ? check : 0;
    unlock(agent);
}

void slots_retain(struct tinymlaas_agent *agent)
{
    agent->is_writing = false;
    retain_state(agent);
}

/* Takes over the copy, and returns true, if this start is a wake and the copy is whole. */
static bool restore_state(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    const struct tinymlaas_retained_state *copy = port->retained_state;

    if (copy == 0 || port->woke == 0 || !port->woke(port->context) || copy->check != state_checksum(port)) {
        return false;
    }
    *agent = copy->agent;
    agent->port = port;
    return true;
}

#endif
