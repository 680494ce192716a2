/* Decides which keys the device trusts: the firmware's own, until a key list replaces them.
 * docs/reference/device-image-format.md has the format of a list. */
#ifndef TINYMLAAS_SLOTS_TRUST_H
#define TINYMLAAS_SLOTS_TRUST_H

#include "agent_part.h"
#include "agent_state.h"

enum { KEY_BYTES = 64, FINGERPRINT_BYTES = 8 };

/* Returns the keys in force. */
INTERNAL struct tinymlaas_keys keys_in_force(const struct tinymlaas_agent *agent);

/* Returns the version of the key list in force, or else that of the firmware's keys. */
INTERNAL uint32_t keys_version(const struct tinymlaas_agent *agent);

/* A list takes the start of a journal page, and a record must fit behind it. */
INTERNAL bool takes_key_lists(const struct tinymlaas_port *port);

/* Computes the fingerprint that `tinymlaas keys list` shows: SHA-256 of the SubjectPublicKeyInfo (RFC 5480). */
INTERNAL void compute_fingerprint(const struct tinymlaas_port *port, const uint8_t *key, uint8_t *first_bytes);

/* Returns non-null if a trusted key has signed the header: that key, if the port names its keys. An image that lies
 * in a slot may also have been signed by a key that was trusted when it came, and has only been retired since. */
INTERNAL const uint8_t *find_signer(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image);

/* Finds the list that belongs to the latest record. A firmware overrules it by having another root than both the
 * list and the firmware that stored it: that is the way back from a stolen root. */
INTERNAL void trust_start(struct tinymlaas_agent *agent);

/* Whether a list has at least one key, and no more than fit. */
INTERNAL bool has_valid_count(const struct tinymlaas_key_list *list);

/* Whether a list that has arrived is signed as TUF signs a new root: by the root in force, and by the root that it
 * names. The second signature proves that somebody holds the key which can send the next list. */
INTERNAL bool is_authorised(const struct tinymlaas_agent *agent, const struct tinymlaas_key_list *list);

/* Fills in the key that has signed each slot's image, where that is still unknown. */
INTERNAL void find_slot_signers(const struct tinymlaas_agent *agent, const uint8_t *signers[2]);

/* Turns a list that has arrived into the form that is stored. Returns the highest version that is known to be the
 * owner's: a thief may have installed a higher one, which would keep the device from ever taking another module. */
INTERNAL uint32_t prepare_for_journal(const struct tinymlaas_port *port, struct tinymlaas_key_list *list,
                                      const uint8_t *const signers[2]);

#endif
