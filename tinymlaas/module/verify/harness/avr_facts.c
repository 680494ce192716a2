/* Compiled to assembly only: the facts in a device's header, as the numbers behind
 * "facts". The last says whether it has the register the harness prints to. */
#include <avr/io.h>

#ifdef GPIOR0
enum { PRINTS = 1 };
#else
enum { PRINTS = 0 };
#endif

void facts(void) {
  __asm volatile("facts %0 %1 %2 %3 %4"
                 :
                 : "n"(__AVR_ARCH__), "n"((long)FLASHEND), "n"(RAMSTART), "n"(RAMEND), "n"(PRINTS));
}
