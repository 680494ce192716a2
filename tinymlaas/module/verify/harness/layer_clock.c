/* Times the calls of a module's layers on this machine. When the program ends, it writes a line for
 * each layer to "layer_times.out": its calls, and the nanoseconds of the shortest. */
#define _POSIX_C_SOURCE 200809L
#include <stdint.h>
#include <stdio.h>
#include <time.h>

void tinymlaas_layer_begins(void);
void tinymlaas_layer_ends(int layer);

static unsigned long long calls[LAYER_COUNT], shortest[LAYER_COUNT], start;

static unsigned long long now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (unsigned long long)time.tv_sec * 1000000000u + (unsigned long long)time.tv_nsec;
}

void tinymlaas_layer_begins(void) { start = now(); }

void tinymlaas_layer_ends(int layer) {
  const unsigned long long took = now() - start;
  if (calls[layer]++ == 0 || took < shortest[layer]) {
    shortest[layer] = took;
  }
}

__attribute__((destructor)) static void write_times(void) {
  FILE *const file = fopen("layer_times.out", "w");
  for (int layer = 0; file != NULL && layer < LAYER_COUNT; layer++) {
    fprintf(file, "%llu %llu\n", calls[layer], shortest[layer]);
  }
  if (file != NULL) {
    fclose(file);
  }
}
