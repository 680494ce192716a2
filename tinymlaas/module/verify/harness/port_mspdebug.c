/* The port and clock of MSP430 under mspdebug, which stops the program at port_stop. It then loads
 * the next piece of input, or notes its own count of instructions. Output goes to its console. */
#include "port.h"

#define CONSOLE (*(volatile char *)0xFF)
enum { PIECE = 256 }; /* as in mspdebug.py */

volatile uint8_t port_piece[PIECE];
static uint16_t used = PIECE;

__attribute__((noinline)) void port_stop(void) { __asm volatile("nop" ::: "memory"); }

static void say(const char *text) {
  while (*text) CONSOLE = *text++;
}

static void say_byte(uint8_t byte) {
  CONSOLE = "0123456789abcdef"[byte >> 4];
  CONSOLE = "0123456789abcdef"[byte & 15];
}

void port_open(void) {}

void port_read(void *to, uint32_t size) {
  for (uint8_t *byte = to; size != 0; size--) {
    if (used == PIECE) port_stop(), used = 0;
    *byte++ = port_piece[used++];
  }
}

void port_write(const void *from, uint32_t size) {
  say("\ndata: ");
  for (const uint8_t *byte = from; size != 0; size--) {
    if (size % 32 == 0) say("\ndata: "); /* mspdebug cuts long lines */
    say_byte(*byte++);
  }
  say("\n");
}

void port_finish(void) {
  say("\nend: \n");
  for (;;) port_stop();
}

void port_fail(const char *why, uint32_t a, uint32_t b, uint32_t c) {
  const uint32_t numbers[] = {a, b, c};
  say("\nend: ");
  say(why);
  for (int i = 0; i < 12; i++) {
    if (i % 4 == 0) say(" 0x");
    say_byte(((const uint8_t *)numbers)[i ^ 3]);
  }
  port_finish();
}

void ticks_start(void) {}

struct ticks ticks_now(void) {
  port_stop();
  return (struct ticks){0, 0};
}

struct ticks ticks_between(struct ticks from, struct ticks to) {
  (void)to;
  return from;
}
