/* The harness over a UART: two functions that your firmware has, and one that it calls. */
#ifndef TINYMLAAS_HARNESS_UART_H
#define TINYMLAAS_HARNESS_UART_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Yours: read or write exactly `size` bytes, however long that takes. */
void tinymlaas_uart_read(void *to, uint32_t size);
void tinymlaas_uart_write(const void *from, uint32_t size);

/* Optional, before tinymlaas_harness: have inferences timed on the board instead of by the computer.
 * `now` reads a timer that counts up `timer_hz` times a second and wraps at 2^32.
 * `clock_hz` is the core's clock, or 0 if you do not know it. */
void tinymlaas_harness_timer(uint32_t (*now)(void), uint32_t timer_hz, uint32_t clock_hz);

/* Answer requests; does not return. Call it once clock and UART are set up. */
void tinymlaas_harness(void) __attribute__((noreturn));

/* Generated with the module: `id` is the SHA-256 of its archive, in hexadecimal.
 * Unless it `counts_instructions`, the harness counts cycles or nothing. */
struct tinymlaas_facts {
  const char *id;
  uint32_t inputs, outputs, counts_instructions;
  const uint32_t *input_bytes, *output_bytes;
};
extern const struct tinymlaas_facts tinymlaas_facts;

#ifdef __cplusplus
}
#endif

#endif
