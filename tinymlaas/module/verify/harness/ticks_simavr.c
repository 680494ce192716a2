/* Clock of simavr: each reading changes a register, whose changes simavr writes to "marks.vcd"
 * with their time. A timer of 16 bits would need an interrupt, and that would use the stack. */
#include "port.h"

#include <avr/io.h>

#ifndef MARK
#define MARK GPIOR1
#endif

/* Records of section .mmcu, as in simavr's avr_mcu_section.h. */
enum { MMCU_VCD_FILENAME = 12, MMCU_VCD_TRACE = 14 };
const struct {
  uint8_t file_tag, file_size;
  char file[64];
  uint8_t trace_tag, trace_size, mask;
  const volatile void *address;
  char name[32];
} __attribute__((packed)) tinymlaas_marks __attribute__((used, section(".mmcu"))) = {
    MMCU_VCD_FILENAME, 64, "marks.vcd", MMCU_VCD_TRACE, 35, 0, &MARK, "mark"};

void ticks_start(void) {}

struct ticks ticks_now(void) {
  const struct ticks none = {0, 0};
  static uint8_t readings;
  MARK = ++readings;
  return none;
}

struct ticks ticks_between(struct ticks from, struct ticks to) {
  (void)to;
  return from;
}
