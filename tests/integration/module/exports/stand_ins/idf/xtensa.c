/* Calls app_main on QEMU's Xtensa machine `sim`, which prints and exits by simcall. */
#include <stdio.h>

void app_main(void);

static void simcall(int call, int first, const void *second, int third) {
  register int a2 __asm__("a2") = call, a3 __asm__("a3") = first, a5 __asm__("a5") = third;
  register const void *a4 __asm__("a4") = second;
  __asm__ volatile("simcall" : "+r"(a2), "+r"(a3) : "r"(a4), "r"(a5) : "memory");
}

static int put(char c, FILE *file) {
  simcall(4, 1, &c, 1);
  return (unsigned char)c;
}

static FILE console = FDEV_SETUP_STREAM(put, NULL, NULL, _FDEV_SETUP_WRITE);
FILE *const stdout = &console;

void run(void) {
  app_main();
  simcall(1, 0, NULL, 0);
}

__asm__(".section .reset, \"ax\"\n.global _start\n.align 4\n_start: movi a1, 0x63\nslli a1, a1, 24\nj run\n.text");
