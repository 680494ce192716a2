/* Counts what the active module does, and keeps a copy in the RAM that the port retains over resets and sleep.
 * It never writes flash. Its callers hold the lock where other threads may count. */
#ifndef TINYMLAAS_SLOTS_COUNTERS_H
#define TINYMLAAS_SLOTS_COUNTERS_H

#include "agent_part.h"
#include "agent_state.h"

enum { FIRST_DIGEST = 1 }; /* not 0, or RAM that is all zeros would be whole */

/* Like tinymlaas_digest, but by words, since it runs after each inference. */
INTERNAL uint32_t digest_words(uint32_t digest, const void *data, uint32_t bytes);

/* Begins the check of retained RAM. The linked weights have one version in every firmware, so their digest counts. */
INTERNAL uint32_t first_digest(const struct tinymlaas_port *port);

/* Copies the counters to the RAM that the port retains, if any. */
INTERNAL void counters_retain(const struct tinymlaas_agent *agent);

/* Returns a label for counts that begin at 0. Call it without the lock. */
INTERNAL uint32_t counters_series(const struct tinymlaas_port *port);

/* The two bytes of `unused` are written apart, since different threads do that. */
INTERNAL void set_obstacle(struct tinymlaas_agent *agent, uint8_t obstacle);

/* Begins at 0 for a module, or for none. */
INTERNAL void counters_begin(struct tinymlaas_agent *agent, const struct tinymlaas_image *image, uint32_t series);

/* After a start, goes on from the retained copy if that is whole and about this module. */
INTERNAL void counters_resume(struct tinymlaas_agent *agent, const struct tinymlaas_image *image);

/* Counts one in `bin`. If that is full, all `count` bins are halved first. */
INTERNAL void add_to_histogram(uint16_t *bins, uint32_t count, uint32_t bin);

/* Adds an inference that `total_microseconds` so long in all, and `own_microseconds` in the active module. */
INTERNAL void add_time(struct tinymlaas_agent *agent, uint32_t total_microseconds, uint32_t own_microseconds);

#endif
