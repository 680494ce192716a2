/* Starts newlib's semihosted programs on QEMU's MPS2 boards. */
void _start(void);

static void reset(void) {
  *(volatile unsigned *)0xE000ED88 |= 0xFu << 20; /* CPACR: the FPU is on */
  _start();
}

__attribute__((section(".vectors"))) void (*const vectors[])(void) = {(void (*)(void))0x20400000, reset};
