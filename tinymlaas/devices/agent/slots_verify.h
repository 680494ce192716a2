/* Decides whether an image may run: by its signature, its digest, and what it asks of the device. */
#ifndef TINYMLAAS_SLOTS_VERIFY_H
#define TINYMLAAS_SLOTS_VERIFY_H

#include "agent_part.h"
#include "agent_state.h"

enum { HEADER_BYTES = 240 };
enum { FOR_OTHER_CODE = 1 }; /* from `check_header`, beside the results of object 9 */

/* Returns the slot that the active module does not use. */
INTERNAL uint8_t free_slot(const struct tinymlaas_agent *agent);

/* Returns the result that an image in `slot` deserves by its header alone, or 0. That of an image which is still to be
 * written is in RAM. */
INTERNAL uint8_t check_header(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image, uint8_t slot);

/* Whether an image's content can be read, and is what its header says. */
INTERNAL bool has_valid_digest(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image);

/* Whether an image needs more stack than the port says that it has. */
INTERNAL bool needs_more_stack(const struct tinymlaas_port *port, const struct tinymlaas_image *image);

/* Returns a digest of the types and sizes of an image's inputs and outputs. */
INTERNAL uint32_t interface_digest(const struct tinymlaas_image *image);

/* Whether the port says which inputs and outputs the firmware is written for. */
INTERNAL bool declares_interface(const struct tinymlaas_port *port);

/* Whether the firmware says that it is written for other inputs or outputs. */
INTERNAL bool has_other_interface(const struct tinymlaas_port *port, const struct tinymlaas_image *image);

/* Returns the fault for which what a slot holds must not run, or 0. */
INTERNAL uint8_t verify_slot(const struct tinymlaas_agent *agent, uint8_t slot);

/* Whether a slot holds this version, whole and fit to run. */
INTERNAL bool slot_has_version(const struct tinymlaas_agent *agent, uint8_t slot, uint32_t version);

/* Whether the former module is the linked weights. */
INTERNAL bool has_replaced_linked(const struct tinymlaas_agent *agent);

#endif
