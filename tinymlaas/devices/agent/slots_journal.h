/* The journal: two pages of records, of which the latest says how things stand. */
#ifndef TINYMLAAS_SLOTS_JOURNAL_H
#define TINYMLAAS_SLOTS_JOURNAL_H

#include "agent_part.h"
#include "agent_state.h"
#include "slots_access.h"

/* Agents of every version read each other's records, for a firmware may be reverted. Those without trials leave
 * `resets`, `successes` and `wanted` 0, and read only the lowest bit of `marks`. */
struct record {
    uint32_t sequence; /* one more than that of the record before */
    uint32_t floor;    /* the newest version that was ever active */
    uint8_t active;    /* a slot, or none */
    uint8_t marks;     /* the receiving slot, twice the fault, and the flags */
    uint8_t state;     /* Update State of object 9, and the bits below */
    uint8_t result;    /* its Update Result */
    uint8_t trial;     /* a self-test is due */
    uint8_t tries;     /* of that test; else the active module's crashes */
    uint8_t resets;    /* since its activation */
    uint8_t successes; /* on trial; after it, COMPARED once the former module need not run any more */
    uint32_t former;   /* the version to return to, or 0 */
    uint32_t subject;  /* the version that is installed, or the bytes written if UNFINISHED; else the fault's version */
    uint32_t wanted;   /* the version that should be running */
    uint32_t check;    /* of all the above */
#ifdef TINYMLAAS_WEIGHTS_ONLY
    /* The firmware that has written the record. Other agents skip these bytes, as they skip a damaged record. */
    struct linked_id linked;
    uint32_t linked_check;
#endif
};

enum { COMPARED = UINT8_MAX };
enum { UNFINISHED = 5 }; /* a state beside those of object 9, which earlier agents take for the initial one */
/* The upper bits of a record's `state` say whether the active module is paused, and hold `is_found` and
 * `is_former_found`. Agents that do not know them take such a state for the initial one too. That of 0.6.0 set the two
 * bits above STATE_BITS while it suspected a module; after an upgrade, that can only spare a former module. */
enum { STATE_BITS = 7, FORMER_FOUND_BIT = 0x10, PAUSED_BIT = 0x40, SUSPENDED_BITS = 0x60, FOUND_BIT = 0x80 };

/* Puts the latest record into `latest`, which stays as it is if there is none. */
INTERNAL void journal_read(struct tinymlaas_agent *agent, struct record *latest);

/* Returns the page of the latest record. */
INTERNAL const uint8_t *journal_page(const struct tinymlaas_agent *agent);

/* Makes the agent read-only if the journal has no record, and holds foreign bytes. */
INTERNAL void check_unused_journal(struct tinymlaas_agent *agent);

/* Appends a record, in the other page if this one is full or fails. The page of the latest record is never erased,
 * so what is cut short by a reset is as if it had not begun.
 *
 * The key list in force, if any, is the start of that page. A new list therefore opens the other page, and counts
 * from the moment that the record behind it is whole. */
INTERNAL bool journal_write(struct tinymlaas_agent *agent, struct record *record);

/* Appends a record that this firmware has made. */
INTERNAL bool journal_write_own(struct tinymlaas_agent *agent, struct record *record);

#endif
