/* Keeps copies of the key lists in the slots, if a firmware's .bin file can cover the journal.
 *
 * The copies fill erased flash from a slot's end downwards, oldest first. They keep their signatures, and are verified
 * like lists that arrive: whoever can send a package can put any bytes there. */
#ifndef TINYMLAAS_SLOTS_KEY_COPIES_H
#define TINYMLAAS_SLOTS_KEY_COPIES_H

#include "agent_part.h"
#include "agent_state.h"

/* Adds a list to a slot's copies, unless it is among them or there is no room.
 *
 * With ECC, 0xff that a programmer has written looks erased, but cannot be written. So a page that holds nothing is
 * erased first. One that holds an image or other copies cannot be, and a failure there leads to the next place. */
INTERNAL void copy_key_list(const struct tinymlaas_port *port, uint32_t slot, const struct tinymlaas_key_list *list);

/* Adds the copies of one slot to those of the other. */
INTERNAL void move_key_copies(const struct tinymlaas_port *port, uint32_t slot);

/* Takes the copies in the order in which the lists came, and leaves the last in force, in RAM. Returns the highest
 * version that this list names as the owner's. The slots' headers do not raise it: an image may be unfinished.
 *
 * Lists that the firmware knows count too: only they name the retired key that may have signed an image. */
INTERNAL uint32_t restore_key_list(struct tinymlaas_agent *agent);

#endif
