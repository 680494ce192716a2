/* tinymlaas_hash and tinymlaas_verify by Zephyr's cryptography.
 *
 * Without the PSA API this takes Mbed TLS's p256-m and not its mbedtls_ecdsa_verify. That one allocates from the heap
 * that is sized for the firmware's TLS sessions, and a good model would pass for damaged whenever it is full. */
#ifndef TINYMLAAS_ZEPHYR_CRYPTO_H
#define TINYMLAAS_ZEPHYR_CRYPTO_H

#ifdef TINYMLAAS_PSA
#include "firmware_crypto.h"
#else

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include <mbedtls/sha256.h>
#include <p256-m.h>

static void tinymlaas_hash(void *context, const void *first, uint32_t first_bytes, const void *second,
                           uint32_t second_bytes, uint8_t digest[32])
{
    mbedtls_sha256_context state;

    (void)context;
    mbedtls_sha256_init(&state);
    if (mbedtls_sha256_starts(&state, 0) != 0 || mbedtls_sha256_update(&state, first, first_bytes) != 0 ||
        mbedtls_sha256_update(&state, second, second_bytes) != 0 || mbedtls_sha256_finish(&state, digest) != 0) {
        memset(digest, 0x55, 32); /* not zeros, for which a signature is easy to make */
    }
    mbedtls_sha256_free(&state);
}

static bool tinymlaas_verify(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64])
{
    return p256_ecdsa_verify(signature, key, digest, 32) == P256_SUCCESS;
}

#endif
#endif
