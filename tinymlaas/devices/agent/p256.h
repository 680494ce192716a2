/* ECDSA on the curve P-256 (FIPS 186-5), verification only: for firmware that has none of its own. */
#ifndef TINYMLAAS_P256_H
#define TINYMLAAS_P256_H

#include <stdbool.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Tells whether `signature`, r and s, is the holder's of `key`, x and y, for a message whose SHA-256 is
 * `digest`. All numbers have 32 bytes, the most significant first. Takes 1 kB of stack. */
bool tinymlaas_p256_verify(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64]);

#ifdef __cplusplus
}
#endif

#endif
