/* SHA-256 and ECDSA on P-256 for a port, by what the firmware has: the PSA Crypto API with -DTINYMLAAS_PSA, Mbed TLS
 * 2 or 3 with -DTINYMLAAS_MBEDTLS, and else sha256.c and p256.c.
 *
 * tinymlaas_hash is the port's `hash`. tinymlaas_verify takes a key, x and y, as keys.h has them. */
#ifndef TINYMLAAS_FIRMWARE_CRYPTO_H
#define TINYMLAAS_FIRMWARE_CRYPTO_H

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include "agent_watchdog.h"

#if defined(TINYMLAAS_PSA)
#include <psa/crypto.h>
#elif defined(TINYMLAAS_MBEDTLS)
#include <mbedtls/ecdsa.h>
#include <mbedtls/md.h>
#else
#include "p256.h"
#include "sha256.h"
#endif

static inline void tinymlaas_hash(void *context, const void *first, uint32_t first_bytes, const void *second,
                                  uint32_t second_bytes, uint8_t digest[32])
{
    bool done = true;

    tinymlaas_show_progress();
#if defined(TINYMLAAS_PSA)
    psa_hash_operation_t state = psa_hash_operation_init();
    size_t bytes;

    done = psa_crypto_init() == PSA_SUCCESS && psa_hash_setup(&state, PSA_ALG_SHA_256) == PSA_SUCCESS &&
           (first_bytes == 0 || psa_hash_update(&state, (const uint8_t *)first, first_bytes) == PSA_SUCCESS) &&
           psa_hash_update(&state, (const uint8_t *)second, second_bytes) == PSA_SUCCESS &&
           psa_hash_finish(&state, digest, 32, &bytes) == PSA_SUCCESS;
    (void)psa_hash_abort(&state);
#elif defined(TINYMLAAS_MBEDTLS)
    mbedtls_md_context_t state;

    mbedtls_md_init(&state);
    done = mbedtls_md_setup(&state, mbedtls_md_info_from_type(MBEDTLS_MD_SHA256), 0) == 0 &&
           mbedtls_md_starts(&state) == 0 &&
           (first_bytes == 0 || mbedtls_md_update(&state, (const uint8_t *)first, first_bytes) == 0) &&
           mbedtls_md_update(&state, (const uint8_t *)second, second_bytes) == 0 &&
           mbedtls_md_finish(&state, digest) == 0;
    mbedtls_md_free(&state);
#else
    struct tinymlaas_sha256 state;

    tinymlaas_sha256_begin(&state);
    tinymlaas_sha256_add(&state, first, first_bytes);
    tinymlaas_sha256_add(&state, second, second_bytes);
    tinymlaas_sha256_end(&state, digest);
#endif
    (void)context;
    tinymlaas_show_progress();
    if (!done) { /* not zeros, for which a signature is easy to make */
        memset(digest, 0x55, 32);
    }
}

static inline bool tinymlaas_verify(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64])
{
#if defined(TINYMLAAS_PSA) || defined(TINYMLAAS_MBEDTLS)
    uint8_t point[65] = {4}; /* uncompressed (SEC 1, 2.3.3) */
    bool right;

    memcpy(point + 1, key, 64);
    tinymlaas_show_progress();
#endif
#if defined(TINYMLAAS_PSA)
    psa_key_attributes_t attributes = psa_key_attributes_init();
    psa_key_id_t id;

    psa_set_key_type(&attributes, PSA_KEY_TYPE_ECC_PUBLIC_KEY(PSA_ECC_FAMILY_SECP_R1));
    psa_set_key_usage_flags(&attributes, PSA_KEY_USAGE_VERIFY_HASH);
    psa_set_key_algorithm(&attributes, PSA_ALG_ECDSA(PSA_ALG_SHA_256));
    if (psa_crypto_init() != PSA_SUCCESS || psa_import_key(&attributes, point, sizeof point, &id) != PSA_SUCCESS) {
        return false;
    }
    right = psa_verify_hash(id, PSA_ALG_ECDSA(PSA_ALG_SHA_256), digest, 32, signature, 64) == PSA_SUCCESS;
    (void)psa_destroy_key(id);
    return right;
#elif defined(TINYMLAAS_MBEDTLS)
    mbedtls_ecp_group curve;
    mbedtls_ecp_point holder;
    mbedtls_mpi r, s;

    mbedtls_ecp_group_init(&curve);
    mbedtls_ecp_point_init(&holder);
    mbedtls_mpi_init(&r);
    mbedtls_mpi_init(&s);
    right = mbedtls_ecp_group_load(&curve, MBEDTLS_ECP_DP_SECP256R1) == 0 &&
            mbedtls_ecp_point_read_binary(&curve, &holder, point, sizeof point) == 0 &&
            mbedtls_mpi_read_binary(&r, signature, 32) == 0 && mbedtls_mpi_read_binary(&s, signature + 32, 32) == 0 &&
            mbedtls_ecdsa_verify(&curve, digest, 32, &holder, &r, &s) == 0;
    mbedtls_mpi_free(&s);
    mbedtls_mpi_free(&r);
    mbedtls_ecp_point_free(&holder);
    mbedtls_ecp_group_free(&curve);
    return right;
#else
    return tinymlaas_p256_verify(key, digest, signature);
#endif
}

#endif
