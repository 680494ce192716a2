/* Instructions and stack of one call, on bare metal. */
#include "port.h"

#ifdef __AVR__
#include <avr/io.h>
typedef uint8_t stack_word; /* its stack pointer is not aligned */
#define PAINT 0xA5
#elif defined(__MSP430__)
typedef uint16_t stack_word;
#define PAINT 0xA5A5u
#else
typedef uint32_t stack_word;
#define PAINT 0xA5A5A5A5u
#endif

extern stack_word tinymlaas_stack_limit[];

static inline stack_word *stack_pointer(void) {
#if defined(__AVR__)
  return (stack_word *)(SP + 1); /* it points at the next free byte */
#elif defined(__MSP430__)
  stack_word *sp;
  __asm volatile("mov r1, %0" : "=r"(sp));
  return sp;
#elif defined(__XTENSA__)
  stack_word *sp;
  __asm volatile("or %0, a1, a1" : "=r"(sp));
  return sp;
#elif defined(__riscv)
  stack_word *sp;
  __asm volatile("mv %0, sp" : "=r"(sp));
  return sp;
#else
  stack_word *sp;
  __asm volatile("mov %0, sp" : "=r"(sp));
  return sp;
#endif
}

/* Volatile, so that no loop here becomes a call of memset, which would use the very stack. */
__attribute__((noinline)) void measure(measured_call call, struct measurement *result) {
  volatile stack_word *const top = stack_pointer();
  volatile stack_word *word;
  struct ticks before, after;
  for (word = tinymlaas_stack_limit; word < top; word++) {
    *word = PAINT;
  }
#ifdef P4_PIE_MODEL
  pie_switch_version(); /* so samples take turns, and both are verified */
#endif
  before = ticks_now();
  result->status = call();
  after = ticks_now();
  for (word = tinymlaas_stack_limit; word < top && *word == PAINT; word++) {
  }
  if (word == tinymlaas_stack_limit) {
    port_fail("the stack is deeper than there is room for, bytes:",
              (uint32_t)((uintptr_t)top - (uintptr_t)word), 0, 0);
  }
  result->status = ignore_not_finite(result->status);
  result->ticks = ticks_between(before, after);
  result->stack = (uint32_t)((uintptr_t)top - (uintptr_t)word);
}
