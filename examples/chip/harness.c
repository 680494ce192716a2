/* Runs the module MODULE on inputs.bin, on QEMU's machine `sim`, which has files by simcall. */
#include HEADER

#define JOIN(a, b) a##b
#define CALL(module, function) JOIN(module, function)
enum { EXIT = 1, READ = 3, WRITE = 4, OPEN = 5, CREATE = 0x241 };

static int simcall(int call, int first, int second, int third) {
  register int a2 __asm__("a2") = call, a3 __asm__("a3") = first;
  register int a4 __asm__("a4") = second, a5 __asm__("a5") = third;
  __asm__ volatile("simcall" : "+r"(a2), "+r"(a3) : "r"(a4), "r"(a5) : "memory");
  return a2;
}

static uint32_t ticks(void) {
  uint32_t now;
  __asm__ volatile("rsr %0, ccount" : "=r"(now) : : "memory");
  return now;
}

static _Alignas(16) uint8_t arena[ARENA_BYTES];

void harness(void) {
  const int inputs = simcall(OPEN, (int)"inputs.bin", 0, 0);
  const int outputs = simcall(OPEN, (int)"outputs.bin", CREATE, 0600);
  int32_t status = CALL(MODULE, _init)(arena);
  uint32_t took = 0;
  while (status == 0 && simcall(READ, inputs, (int)CALL(MODULE, _input)(0), BYTES) == BYTES) {
    const uint32_t before = ticks();
    status = CALL(MODULE, _invoke)();
    took = ticks() - before;
    simcall(WRITE, outputs, (int)CALL(MODULE, _output)(0), BYTES);
  }
  simcall(WRITE, 1, (int)&took, sizeof took);
  simcall(EXIT, status != 0, 0, 0);
}

__asm__(".section .reset, \"ax\"\n.global _start\n.align 4\n"
        "_start: movi a1, 0x63\nslli a1, a1, 24\nj harness\n.text");
