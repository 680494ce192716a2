/* QEMU's MPS2 board. It has no microphone, so test.wav on the host stands in for one. */
#include <stdint.h>
#include <stdio.h>

#define WAV_HEADER_BYTES 44 /* as the example writes it */

void _start(void);

static void reset(void) {
  *(volatile uint32_t *)0xE000ED88 |= 0xFu << 20; /* CPACR: the FPU is on */
  _start();
}

__attribute__((section(".vectors"), used)) static void (*const vectors[])(void) = {
    (void (*)(void))0x20400000, reset};

int microphone_read(int16_t *samples, uint32_t count) {
  static FILE *file;
  if (file == NULL && ((file = fopen("test.wav", "rb")) == NULL ||
                       fseek(file, WAV_HEADER_BYTES, SEEK_SET) != 0)) {
    return 0;
  }
  return fread(samples, sizeof *samples, count, file) == count;
}
