/* A part of slots.c; see agent_part.h. */
#include "slots_counters.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "slots_access.h"

_Static_assert(sizeof(struct tinymlaas_counters) == 84, "no compiler pads the counters");

NOINLINE uint32_t digest_words(uint32_t digest, const void *data, uint32_t bytes)
{
    for (const uint8_t *cursor = data; bytes > 0; cursor += sizeof digest, bytes -= (uint32_t)sizeof digest) {
        uint32_t word;

        memcpy(&word, cursor, sizeof word);
        digest = ((digest << 5 | digest >> 27) + word) * 16777619u;
    }
    return digest;
}

uint32_t first_digest(const struct tinymlaas_port *port)
{
    const struct tinymlaas_code *code = slots_code(port);

    return code != 0 ? digest_words(slots_linked_id(port).weights, code->linked->content_digest, 8) | 1 : FIRST_DIGEST;
}

/* Tells a copy from what RAM holds after a loss of power. */
NOINLINE static uint32_t counters_checksum(const struct tinymlaas_port *port, const struct tinymlaas_retained *copy)
{
    return digest_words(first_digest(port), copy, offsetof(struct tinymlaas_retained, check));
}

void counters_retain(const struct tinymlaas_agent *agent)
{
    struct tinymlaas_retained *copy = agent->port->retained;

    if (copy != 0) {
        copy->counters = agent->counters;
        copy->timed = agent->timed;
        copy->timed_microseconds = agent->timed_microseconds;
        copy->check = counters_checksum(agent->port, copy);
    }
}

uint32_t counters_series(const struct tinymlaas_port *port)
{
    return port->random != 0 ? port->random(port->context) : 0;
}

void set_obstacle(struct tinymlaas_agent *agent, uint8_t obstacle)
{
    ((uint8_t *)&agent->counters.unused)[0] = obstacle;
}

static void set_comparing_share(struct tinymlaas_agent *agent, uint32_t share)
{
    ((uint8_t *)&agent->counters.unused)[1] = (uint8_t)share;
}

/* Returns the mean time without the comparison's. */
static uint32_t own_mean_microseconds(const struct tinymlaas_agent *agent)
{
    return agent->timed != 0 ? agent->timed_microseconds / agent->timed : 0;
}

NOINLINE void counters_begin(struct tinymlaas_agent *agent, const struct tinymlaas_image *image, uint32_t series)
{
    memset(&agent->counters, 0, sizeof agent->counters);
    agent->timed = agent->timed_microseconds = agent->comparing_microseconds = 0;
    if (image != 0) {
        agent->counters.version = image->version;
        agent->counters.series = series;
        agent->counters.meaning = tinymlaas_meaning_of(image);
        set_obstacle(agent, agent->port->compared_inferences == TINYMLAAS_NO_COMPARISON ? TINYMLAAS_OBSTACLE_PORT : 0);
    }
    counters_retain(agent);
}

NOINLINE void counters_resume(struct tinymlaas_agent *agent, const struct tinymlaas_image *image)
{
    const struct tinymlaas_retained *copy = agent->port->retained;

    if (copy != 0 && copy->check == counters_checksum(agent->port, copy) && copy->counters.version == image->version) {
        agent->counters = copy->counters;
        agent->timed = copy->timed;
        agent->timed_microseconds = copy->timed_microseconds;
        agent->comparing_microseconds =
            agent->timed * (copy->counters.mean_microseconds - own_mean_microseconds(agent));
    } else {
        counters_begin(agent, image, counters_series(agent->port));
    }
}

void add_to_histogram(uint16_t *bins, uint32_t count, uint32_t bin)
{
    if (bins[bin] == UINT16_MAX) {
        for (uint32_t i = 0; i < count; i++) {
            bins[i] /= 2;
        }
    }
    bins[bin]++;
}

NOINLINE void add_time(struct tinymlaas_agent *agent, uint32_t total_microseconds, uint32_t own_microseconds)
{
    struct tinymlaas_counters *counters = &agent->counters;
    uint32_t all, comparing;

    while (total_microseconds > ~(agent->timed_microseconds + agent->comparing_microseconds) ||
           agent->timed == UINT32_MAX) {
        uint32_t own_mean = own_mean_microseconds(agent);

        agent->timed /= 2;
        agent->timed_microseconds = agent->timed * own_mean;
        agent->comparing_microseconds /= 2;
    }
    comparing = agent->comparing_microseconds += total_microseconds - own_microseconds;
    all = comparing + (agent->timed_microseconds += own_microseconds);
    counters->mean_microseconds = all / ++agent->timed;
    counters->most_microseconds =
        total_microseconds > counters->most_microseconds ? total_microseconds : counters->most_microseconds;
    set_comparing_share(agent, all >> 24 != 0 ? comparing / ((all >> 8) + 1) : (comparing << 8) / (all + 1));
}

#endif
