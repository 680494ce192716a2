/* A firmware with a released agent, as a shared library for lives/device.py. It takes images and key lists, and infers.
 *
 * RELEASE_HAS_UPDATER, RELEASE_HAS_KEY_LISTS: the first releases lack these. */
#include "p256.h"
#include "sha256.h"
#include "strict_flash.h"

#ifdef RELEASE_HAS_UPDATER
#include "updater.h"
#else
#include "slots.h"
#endif
#ifdef TINYMLAAS_WEIGHTS_ONLY
#include "tinymlaas_code.h"
#endif

static _Alignas(64) uint8_t arena[1 << 14];
static struct tinymlaas_agent agent;
static struct tinymlaas_inference inference;

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    return change_flash(at, data, bytes);
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return change_flash(at, 0, bytes);
}

static void hash(void *context, const void *first, uint32_t first_bytes, const void *second, uint32_t second_bytes,
                 uint8_t digest[32])
{
    struct tinymlaas_sha256 state;

    tinymlaas_sha256_begin(&state);
    tinymlaas_sha256_add(&state, first, first_bytes);
    tinymlaas_sha256_add(&state, second, second_bytes);
    tinymlaas_sha256_end(&state, digest);
}

static bool verify(void *context, const uint8_t digest[32], const uint8_t signature[64])
{
    return verify_once(shared->keys[0], digest, signature);
}

static void start(void)
{
    describe_flash();
    port.erase = erase;
    port.write = write_flash;
    port.hash = hash;
    port.verify = verify;
    port.arena_bytes = sizeof arena;
#ifdef RELEASE_HAS_UPDATER
    port.erase_bytes = shared->erase_bytes;
    port.readable = shared->has_ecc ? readable : 0;
#endif
#ifdef RELEASE_HAS_KEY_LISTS
    port.keys = (struct tinymlaas_keys){shared->keys, shared->root, shared->key_count, shared->keys_version};
    port.verify_with = verify_once;
#endif
#ifdef TINYMLAAS_WEIGHTS_ONLY
    port.code = &TINYMLAAS_CODE;
#endif
    inference = (struct tinymlaas_inference){.agent = &agent, .arena = arena, .arena_bytes = sizeof arena};
#ifdef RELEASE_HAS_UPDATER
    tinymlaas_updater_start(&agent, &port);
#else
    agent = (struct tinymlaas_agent){.port = &port};
    slots_start(&agent);
#endif
}

/* Returns 0 if a module has answered. */
static int turn(const void *reading, uint32_t bytes)
{
    int status = 0;

    shared->answering_version = 0;
    if (!tinymlaas_begin(&inference)) {
        return NO_MODULE;
    }
    shared->answering_version = inference.image->version;
    memcpy(tinymlaas_input(&inference, 0), reading, bytes);
#ifdef RELEASE_HAS_UPDATER
    status = tinymlaas_run(&inference);
#endif
    tinymlaas_end(&inference);
    return status;
}

static bool is_whole(const struct tinymlaas_image *image, uint32_t bytes)
{
    return image->bytes == bytes;
}

int act(int action, const void *data, uint32_t size)
{
    switch (action) {
    case START:
        start();
        return 0;
    case TURN:
        return turn(data, size);
#ifdef RELEASE_HAS_KEY_LISTS
    case TRUST:
        return tinymlaas_updater_trust(&agent, data, size);
#endif
#ifdef RELEASE_HAS_UPDATER
    case WRITE:
        return tinymlaas_updater_write(&agent, 0, data, size, is_whole(data, size));
    case ACTIVATE:
        return tinymlaas_updater_activate(&agent, false);
    case RETURN:
        return tinymlaas_updater_return(&agent);
    case TICK:
        return tinymlaas_updater_tick(&agent);
#else /* as its agent.c does for the server's requests */
    case WRITE:
        return !slots_open(&agent, FROM_PUSH) || !slots_take(&agent, data, size, !is_whole(data, size));
    case ACTIVATE:
        agent.state = INSTALLED;
        slots_try(&agent, agent.receiving);
        return 0;
    case RETURN:
        slots_try(&agent, !agent.active);
        return 0;
    case TICK:
        slots_tick(&agent);
        return 0;
#endif
    default:
        return -1;
    }
}
