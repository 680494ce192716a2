/* Calls app_main in ESP-IDF's place, and gives it the console of QEMU's Xtensa simulator. */
#include <stdint.h>
#include <stdio.h>

#include "esp_heap_caps.h"
#include "net.h"

enum { SIM_EXIT = 1, SIM_WRITE = 4 };
int32_t tinymlaas_simcall(uint32_t call, uintptr_t first, uintptr_t second, uintptr_t third);
void ticks_start(void), app_main(void);

static int put(char character, FILE *file) {
  tinymlaas_simcall(SIM_WRITE, 1, (uintptr_t)&character, 1);
  return character;
}

static FILE console = FDEV_SETUP_STREAM(put, NULL, NULL, _FDEV_SETUP_WRITE);
FILE *const stdout = &console;

/* A heap in PSRAM that has room for one arena. */
void *heap_caps_aligned_alloc(size_t alignment, size_t size, uint32_t caps) {
  static _Alignas(64) uint8_t heap[NET_ARENA_BYTES] __attribute__((section(".ext_ram.bss")));
  return caps == MALLOC_CAP_SPIRAM && alignment <= 64 && size == sizeof heap ? heap : NULL;
}

void on_trap(void) { tinymlaas_simcall(SIM_EXIT, 1, 0, 0); }

int main(void) {
  ticks_start(); /* installs the handlers of traps */
  app_main();
  return tinymlaas_simcall(SIM_EXIT, 0, 0, 0);
}
