/* A part of slots.c; see agent_part.h. */
#include "slots_lock.h"

#ifdef TINYMLAAS_DEFINE_PARTS

void lock(const struct tinymlaas_agent *agent)
{
    if (agent->port->lock != 0) {
        agent->port->lock(agent->port->context);
    }
}

void unlock(const struct tinymlaas_agent *agent)
{
    if (agent->port->unlock != 0) {
        agent->port->unlock(agent->port->context);
    }
}

#endif
