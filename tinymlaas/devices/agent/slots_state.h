/* Changes which module is active and which has failed, and records that in the journal. */
#ifndef TINYMLAAS_SLOTS_STATE_H
#define TINYMLAAS_SLOTS_STATE_H

#include "agent_part.h"
#include "agent_state.h"

/* A pause costs two records, so only a module's first crashes are recorded. Later ones all pause it, unless the
 * firmware has crashed in any recorded pause, and so may need answers to live. */
enum { MAX_RECORDED_CRASHES = 100 };

/* Whether the module is paused, and the journal must say so. */
INTERNAL bool is_pause_recorded(const struct tinymlaas_agent *agent);

/* Writes down how things stand. */
INTERNAL bool save_state(struct tinymlaas_agent *agent);

/* Gives up the module `version`; returns false. */
INTERNAL bool report_fault(struct tinymlaas_agent *agent, uint8_t fault, uint32_t version);

/* Like report_fault, and records it in the journal. */
INTERNAL void report_fault_and_save(struct tinymlaas_agent *agent, uint8_t fault, uint32_t version);

/* Gives up the module `version`, and returns false, if no record can be written. */
INTERNAL bool save_or_report_fault(struct tinymlaas_agent *agent, uint32_t version);

/* Has inferences use another slot, or none: the linked weights then take its place, if there are any. */
INTERNAL void switch_module(struct tinymlaas_agent *agent, uint8_t slot, bool on_trial);

/* Leaves the active module for the former one, or for none. A package that is on its way would go to the slot of
 * what runs then, or be decoded from what is damaged, and is dropped. */
INTERNAL void fall_back(struct tinymlaas_agent *agent);

#endif
