/* The two slots for modules, and the journal that says which of them is active. */
#ifndef TINYMLAAS_SLOTS_H
#define TINYMLAAS_SLOTS_H

#include "agent.h"

enum { SLOT_NONE = 0xff };

/* Update State and Update Result of LwM2M's object 9, version 1.0. */
enum { INITIAL, DOWNLOAD_STARTED, DOWNLOADED, DELIVERED, INSTALLED };
enum {
    RESULT_INITIAL,
    DOWNLOADING,
    SUCCESSFULLY_INSTALLED,
    SUCCESSFULLY_DOWNLOADED,
    NOT_ENOUGH_STORAGE = 50,
    OUT_OF_MEMORY,
    CONNECTION_LOST,
    INTEGRITY_FAILURE,
    UNSUPPORTED_TYPE,
    INVALID_URI = 56,
    OLDER_VERSION, /* "device defined update error" */
    INSTALLATION_FAILURE
};

enum { FROM_PUSH, FROM_DELTA, FROM_URI };
enum { UNTESTED, TESTING, PASSED, FAILED };

static inline const struct tinymlaas_image *slots_image(const struct tinymlaas_agent *agent, uint8_t slot)
{
    return (const struct tinymlaas_image *)(const void *)agent->port->slots[slot];
}

void slots_start(struct tinymlaas_agent *agent);

/* Whether a slot holds a whole image, signed and for this device. */
bool slots_is_sound(const struct tinymlaas_agent *agent, uint8_t slot);

/* Writes down how things stand. What is cut short by a reset is as if it had not begun. */
void slots_record(struct tinymlaas_agent *agent);

/* Makes room for a new package, which only `source` may continue; false while its slot is in use. */
bool slots_open(struct tinymlaas_agent *agent, uint8_t source);

/* Takes the next `bytes` of the package; false if that has ended it (`result` says why). */
bool slots_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool more);

void slots_fail(struct tinymlaas_agent *agent, uint8_t result);

/* Has the installed module tested, and used if it passes. */
void slots_try(struct tinymlaas_agent *agent, uint8_t slot);

/* Acts on the verdict of a test. */
void slots_tick(struct tinymlaas_agent *agent);

#endif
