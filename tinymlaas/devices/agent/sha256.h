/* SHA-256 (FIPS 180-4) in pieces: for firmware that has no implementation of its own. */
#ifndef TINYMLAAS_SHA256_H
#define TINYMLAAS_SHA256_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

struct tinymlaas_sha256 {
    uint32_t state[8];
    uint32_t block[16]; /* the words of the block that is being filled, most significant byte first */
    uint32_t bytes;     /* so far; at most 512 MB */
};

void tinymlaas_sha256_begin(struct tinymlaas_sha256 *hash);
void tinymlaas_sha256_add(struct tinymlaas_sha256 *hash, const void *data, size_t bytes);
void tinymlaas_sha256_end(struct tinymlaas_sha256 *hash, uint8_t digest[32]);

#ifdef __cplusplus
}
#endif

#endif
