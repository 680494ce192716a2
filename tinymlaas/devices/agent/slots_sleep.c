/* A part of slots.c; see agent_part.h. */
#include "slots_sleep.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include "slots.h"
#include "slots_counters.h"
#include "slots_lock.h"
#include "slots_types.h"

uint32_t digest_text(uint32_t digest, const char *text)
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

void invalidate_state(const struct tinymlaas_agent *agent)
{
    if (agent->port->retained_state != 0) {
        *(volatile uint32_t *)&agent->port->retained_state->check = 0;
    }
}

bool begin_writing(struct tinymlaas_agent *agent)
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

void retain_state(const struct tinymlaas_agent *agent)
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

bool restore_state(struct tinymlaas_agent *agent)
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
