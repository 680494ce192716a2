/* A part of slots.c; see agent_part.h. */
#include "slots_trust.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <stddef.h>
#include <string.h>

#include "slots_flash.h"
#include "slots_journal.h"

_Static_assert(sizeof(struct tinymlaas_key_list) == TINYMLAAS_KEY_LIST_BYTES, "no compiler pads a key list");

struct tinymlaas_keys keys_in_force(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_key_list *list = agent->key_list;

    if (list != 0) {
        return (struct tinymlaas_keys){list->keys, list->root, list->count, list->version};
    }
    return agent->port->keys;
}

NOINLINE uint32_t keys_version(const struct tinymlaas_agent *agent)
{
    return agent->key_list != 0 ? agent->key_list->version : agent->port->keys.version;
}

bool takes_key_lists(const struct tinymlaas_port *port)
{
    return port->keys.root != 0 && port->verify_with != 0 && port->page_bytes >= 2 * TINYMLAAS_KEY_LIST_BYTES &&
           port->page_bytes >= 2 * port->write_bytes;
}

void compute_fingerprint(const struct tinymlaas_port *port, const uint8_t *key, uint8_t *first_bytes)
{
    static const uint8_t DER[] = {0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06,
                                  0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00, 0x04};
    uint8_t digest[32];

    port->hash(port->context, DER, sizeof DER, key, KEY_BYTES, digest);
    memcpy(first_bytes, digest, FINGERPRINT_BYTES);
}

static void digest_header(const struct tinymlaas_port *port, const struct tinymlaas_image *image, uint8_t digest[32])
{
    /* What is signed, before the header itself (`pae` in signing/dsse.py). */
    static const char SIGNED[] = "DSSEv1 31 application/vnd.tinymlaas.image 176 ";

    port->hash(port->context, SIGNED, sizeof SIGNED - 1, (const uint8_t *)image + sizeof image->signature,
               sizeof *image - sizeof image->signature, digest);
}

const uint8_t *find_signer(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image)
{
    const struct tinymlaas_port *port = agent->port;
    struct tinymlaas_keys in_force = keys_in_force(agent);
    const uint8_t *key;
    uint8_t digest[32];

    digest_header(port, image, digest);
    if (port->verify_with == 0) {
        return port->verify(port->context, digest, image->signature) ? image->signature : 0;
    }
    for (uint32_t i = 0; i < in_force.count; i++) {
        if (port->verify_with(in_force.keys[i], digest, image->signature)) {
            return in_force.keys[i];
        }
    }
    /* Only a list in its stored form has the slots' keys; a copy has signatures in their place. */
    if (agent->key_list == 0 || agent->key_list->check == 0 || image == &agent->unwritten.header) {
        return 0;
    }
    key = agent->key_list->slot_keys[(const uint8_t *)image != port->slots[0]];
    /* Zeros are no key, and must not get to a library that leaves it to its caller to check that. */
    return tinymlaas_digest(0, key, KEY_BYTES) != 0 && port->verify_with(key, digest, image->signature) ? key : 0;
}

static uint32_t root_digest(const struct tinymlaas_port *port)
{
    return checksum(port->keys.root, KEY_BYTES);
}

static uint32_t key_list_checksum(const struct tinymlaas_key_list *list)
{
    return checksum(list, offsetof(struct tinymlaas_key_list, check));
}

void trust_start(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    const struct tinymlaas_key_list *list = (const void *)journal_page(agent);

    if (takes_key_lists(port) && is_readable(port, list, sizeof *list) && list->check == key_list_checksum(list) &&
        (list->anchor == root_digest(port) || memcmp(list->root, port->keys.root, KEY_BYTES) == 0)) {
        agent->key_list = list;
    }
}

bool has_valid_count(const struct tinymlaas_key_list *list)
{
    return list->count - 1 < sizeof list->keys / sizeof *list->keys;
}

bool is_authorised(const struct tinymlaas_agent *agent, const struct tinymlaas_key_list *list)
{
    static const char SIGNED[] = "DSSEv1 30 application/vnd.tinymlaas.keys 384 ";
    const struct tinymlaas_port *port = agent->port;
    const uint8_t *root = keys_in_force(agent).root;
    uint8_t digest[32];
    bool is_second;

    port->hash(port->context, SIGNED, sizeof SIGNED - 1, &list->version, sizeof *list - sizeof list->signatures,
               digest);
    /* A firmware may already have the root to which a copy hands over. The root in force has then signed second. */
    is_second = list != &agent->unwritten.key_list && memcmp(root, list->root, KEY_BYTES) == 0;
    return (is_second || port->verify_with(root, digest, list->signatures[0])) &&
           port->verify_with(list->root, digest, list->signatures[1]);
}

static bool is_revoked(const struct tinymlaas_port *port, const struct tinymlaas_key_list *list, const uint8_t *key)
{
    uint32_t id[FINGERPRINT_BYTES / 4];

    compute_fingerprint(port, key, (uint8_t *)id);
    for (uint32_t i = 0; i < sizeof list->revoked / sizeof *list->revoked; i++) {
        if (list->revoked[i] == id[0]) {
            return true;
        }
    }
    return false;
}

NOINLINE void find_slot_signers(const struct tinymlaas_agent *agent, const uint8_t *signers[2])
{
    for (uint32_t slot = 0; slot < 2; slot++) {
        const struct tinymlaas_image *image = (const void *)agent->port->slots[slot];

        if (signers[slot] == 0 && has_header(agent->port, image)) {
            signers[slot] = find_signer(agent, image);
        }
    }
}

uint32_t prepare_for_journal(const struct tinymlaas_port *port, struct tinymlaas_key_list *list,
                             const uint8_t *const signers[2])
{
    uint32_t newest = list->newest;

    memset(list->slot_keys, 0, sizeof list->slot_keys);
    for (uint32_t slot = 0; slot < 2; slot++) {
        const struct tinymlaas_image *image = (const void *)port->slots[slot];

        if (signers[slot] != 0 && !is_revoked(port, list, signers[slot])) {
            memcpy(list->slot_keys[slot], signers[slot], KEY_BYTES);
            newest = image->version > newest ? image->version : newest;
        }
    }
    list->anchor = root_digest(port);
    list->check = key_list_checksum(list);
    return newest;
}

#endif
