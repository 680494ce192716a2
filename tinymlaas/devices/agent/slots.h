/* The two slots for modules, and the journal that says which of them is active.
 *
 * These functions are for the transports. slots.c and its parts define them. */
#ifndef TINYMLAAS_SLOTS_H
#define TINYMLAAS_SLOTS_H

#include "agent_state.h"
#include "slots_access.h"
#include "slots_types.h"

/* All that changes while a firmware runs; sent as it lies in memory (docs/reference/device-image-format.md). */
struct slots_report {
    uint8_t phase, has_former, fault, result;
    uint32_t floor, fault_version, scaled, keys_version;
    struct tinymlaas_counters counters;
    struct tinymlaas_comparison comparison;
};

/* Fills in a report; returns its length, which leaves out the comparison if there is none. */
uint32_t slots_report(const struct tinymlaas_agent *agent, struct slots_report *report);

/* Raises `sequence` for all later starts. It repeats the latest record, so that what is not recorded stays so. */
void slots_raise_sequence(struct tinymlaas_agent *agent);

/* Finds the module that was active, or after a wake restores all of `agent`. That has its port, and zeros. */
void slots_start(struct tinymlaas_agent *agent);

/* Keeps the agent's state for a wake. The agent's thread calls it before it returns to the firmware. */
void slots_retain(struct tinymlaas_agent *agent);

/* Writes the version of the keys in force and their fingerprints; returns the length, 0 if the port hides them. */
uint32_t slots_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES]);

/* Takes a piece of a key list, and with the last one puts the list into force. Returns 0, KEYS_BUSY while a self-test
 * is due, or the Update Result that says why the list is refused. */
uint8_t slots_trust(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data, uint32_t bytes, bool more);

/* Begins a new package, which only `source` may continue; false while its slot is in use. */
bool slots_open(struct tinymlaas_agent *agent, uint8_t source);

/* Like slots_open, but keeps what has come of an unfinished image, in case its rest follows. */
bool slots_reopen(struct tinymlaas_agent *agent, uint8_t source);

/* Whether a package is unfinished and may go on: it is on its way, or was when the link or the power was lost. */
bool slots_unfinished(const struct tinymlaas_agent *agent);

/* Counts bytes that have come of a package. */
void slots_count(struct tinymlaas_transfer *transfer, const uint8_t *data, uint32_t bytes);

/* Takes the next `bytes` of the package; false if that has ended it (`result` says why). */
bool slots_take(struct tinymlaas_agent *agent, const uint8_t *data, uint32_t bytes, bool more);

void slots_fail(struct tinymlaas_agent *agent, uint8_t result);

/* These three return false if they could not do it; `result` and `fault` say why. */

/* Installs the delivered package. `changing`: its inputs and outputs may differ from the running module's. */
bool slots_install(struct tinymlaas_agent *agent, bool changing);
/* Has the module in a slot tested, and used if it passes. The linked weights are used at once. */
bool slots_try(struct tinymlaas_agent *agent, uint8_t slot);
/* Stops using the active module; the linked weights then run, if there are any. */
bool slots_stop(struct tinymlaas_agent *agent);

/* Returns the module that runs, or null. One that is suspended does not. */
const struct tinymlaas_image *slots_running(const struct tinymlaas_agent *agent);

/* Returns the slot of the module that the active one replaced, if that is still whole; else SLOT_NONE. */
uint8_t slots_former(const struct tinymlaas_agent *agent);

/* Returns an enum tinymlaas_fault, and the version that it is about. */
uint8_t slots_fault(const struct tinymlaas_agent *agent, uint32_t *version);

/* Copies the counters, which other threads write. */
void slots_counters(const struct tinymlaas_agent *agent, struct tinymlaas_counters *counters);

/* Verifies the running module again, and leaves it if it is damaged. */
void slots_check(struct tinymlaas_agent *agent);

/* Acts on the verdict of a test, and on how a trial goes. */
void slots_tick(struct tinymlaas_agent *agent);

#endif
