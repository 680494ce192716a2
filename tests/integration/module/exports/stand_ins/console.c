/* Prints a program's text, and ends it, in each simulator. */
#if defined(__linux__)
#include <stdio.h>
void show(const char *text) { fputs(text, stdout); }
void leave(void) {}

#elif defined(__wasm__)
__attribute__((import_name("put"))) void put(int character);
void show(const char *text) { while (*text) put(*text++); }
void leave(void) {}

#elif defined(__AVR__)
#include <avr/io.h>
void show(const char *text) {
  UCSR0B = 1 << TXEN0;
  for (; *text; UDR0 = *text++) loop_until_bit_is_set(UCSR0A, UDRE0);
}
void leave(void) { __asm volatile("cli\n sleep"); }

#elif defined(__MSP430__)
void show(const char *text) { while (*text) *(volatile char *)0xFF = *text++; } /* mspdebug's console */
void leave(void) { for (;;) {} } /* it has a breakpoint here */

#else
/* Semihosting's SYS_WRITE0 and SYS_EXIT. */
__attribute__((naked, noinline, aligned(16))) static void request(int what, const void *with) {
#ifdef __riscv
  __asm volatile(".option push\n.option norvc\n slli x0, x0, 0x1f\n ebreak\n srai x0, x0, 7\n ret\n.option pop");
#else
  __asm volatile("bkpt 0xab\n bx lr");
#endif
}
static void (*volatile const ask)(int, const void *) = request;
void show(const char *text) { ask(0x04, text); }
void leave(void) { ask(0x18, (const void *)0x20026); }
void on_fault(void) { show("fault\n"), leave(); }
void on_trap(void) { on_fault(); }
#endif
