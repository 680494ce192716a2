/* Called by the start-up code when the module crashes on a simulated machine. */
#include "port.h"

#ifdef __riscv
void on_trap(uint32_t cause, uint32_t pc, uint32_t value) {
  port_fail("trap: mepc, mcause, mtval =", pc, cause, value);
}
#elif defined(__XTENSA__)
void on_trap(uint32_t cause, uint32_t pc, uint32_t address) {
  if (cause == UINT32_MAX) {
    port_fail("an inference takes more instructions than can be counted:", UINT32_MAX, 0, 0);
  }
  port_fail("trap: epc1, exccause, excvaddr =", pc, cause, address);
}
#else
extern uint32_t tinymlaas_stack_limit[], tinymlaas_stack_top[];

void on_fault(const uint32_t *frame);
void on_fault(const uint32_t *frame) {
  const uint32_t *const limit = tinymlaas_stack_limit; /* zero at first, then painted: measure.c */
  uint32_t cfsr = 0;
  if (frame < limit || (limit[0] != 0xA5A5A5A5u && (limit[0] | limit[1] | limit[2]) != 0)) {
    port_fail("the stack is deeper than there is room for, bytes:",
              (uint32_t)((uintptr_t)tinymlaas_stack_top - (uintptr_t)limit), 0, 0);
  }
#if __ARM_ARCH >= 7
  cfsr = *(volatile uint32_t *)0xE000ED28; /* configurable fault status; ARMv6-M has none */
#endif
  port_fail("HardFault: pc, lr, CFSR =", frame[6], frame[5], cfsr);
}
#endif
