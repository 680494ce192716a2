/* Takes key lists, and reports the keys in force.
 * A part of slots.c; see agent_part.h. */
#include "slots.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots_access.h"
#include "slots_comparison.h"
#include "slots_key_copies.h"
#include "slots_recovery.h"
#include "slots_sleep.h"
#include "slots_state.h"
#include "slots_trial.h"
#include "slots_trust.h"
#include "slots_types.h"

uint32_t slots_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES])
{
    enum { HEAD = sizeof(uint32_t) + FINGERPRINT_BYTES };
    enum { MAX_KEYS = (TINYMLAAS_KEY_REPORT_BYTES - HEAD) / FINGERPRINT_BYTES };
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_keys in_force = keys_in_force(agent);

    if (port->verify_with == 0 || in_force.count > MAX_KEYS) { /* a part of them would pass for all */
        return 0;
    }
    memset(report, 0, HEAD);
    memcpy(report, &in_force.version, sizeof in_force.version);
    if (takes_key_lists(port)) {
        compute_fingerprint(port, in_force.root, report + sizeof in_force.version);
    }
    for (uint32_t i = 0; i < in_force.count; i++) {
        compute_fingerprint(port, in_force.keys[i], report + HEAD + i * FINGERPRINT_BYTES);
    }
    return HEAD + in_force.count * FINGERPRINT_BYTES;
}

/* Puts a list into force. One record commits it, the end of a module whose key it revokes, and the lowered floor. */
static bool adopt_key_list(struct tinymlaas_agent *agent, struct tinymlaas_key_list *list)
{
    const struct tinymlaas_key_list *before = agent->key_list;
    uint32_t floor = agent->floor;
    const uint8_t *signers[2] = {0, 0};
    uint32_t newest;

    if (agent->sequence == 0 && !save_state(agent)) { /* without a record, a cut list might pass for foreign data */
        return false;
    }
    if (begin_writing(agent)) {
        copy_key_list(agent->port, 0, list);
        copy_key_list(agent->port, 1, list);
    }
    find_slot_signers(agent, signers);
    newest = prepare_for_journal(agent->port, list, signers);
    stop_comparing(agent, TINYMLAAS_OBSTACLE_UPDATE); /* the list may revoke the former module's key */
    agent->floor = newest < floor ? newest : floor;
    agent->key_list = list;
    if (agent->active != SLOT_NONE && !slots_is_linked(agent, agent->active) &&
        find_signer(agent, slots_image(agent, agent->active)) == 0) {
        end_trial(agent, TINYMLAAS_REVOKED);
    } else {
        (void)save_state(agent);
    }
    if (agent->key_list != list) { /* the journal has it */
        agent->changed = true; /* not after a failure: the server would answer that report with the list again */
        if (slots_former(agent) == SLOT_NONE) {
            agent->former = 0;
        }
        erase_dropped_images(agent);
        return true;
    }
    agent->key_list = before;
    agent->floor = floor;
    return false;
}

uint8_t slots_trust(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data, uint32_t bytes, bool more)
{
    struct tinymlaas_key_list *list = &agent->unwritten.key_list;

    if (!takes_key_lists(agent->port) || offset > sizeof *list || bytes > sizeof *list - offset) {
        return UNSUPPORTED_TYPE;
    }
    if (agent->trial) {
        return KEYS_BUSY;
    }
    /* A package on its way was admitted by the former keys, and its buffer is needed. */
    if (slots_unfinished(agent) || (agent->state != INITIAL && agent->receiving != agent->active)) {
        slots_fail(agent, RESULT_INITIAL);
    }
    agent->received = 0;
    memcpy((uint8_t *)list + offset, data, bytes);
    if (more) {
        return 0;
    }
    if (offset + bytes != sizeof *list || !has_valid_count(list)) {
        return UNSUPPORTED_TYPE;
    }
    if (list->version <= keys_version(agent)) {
        return OLDER_VERSION;
    }
    return !is_authorised(agent, list) ? INTEGRITY_FAILURE : adopt_key_list(agent, list) ? 0 : INSTALLATION_FAILURE;
}

#endif
