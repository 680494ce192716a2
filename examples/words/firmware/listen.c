/* Prints the words that the microphone hears, and when. */
#include <stdio.h>

#include "words.h"

/* Waits for the next samples; returns 0 when there are no more. */
int microphone_read(int16_t *samples, uint32_t count);

static _Alignas(WORDS_ARENA_ALIGN) uint8_t arena[WORDS_ARENA_BYTES];
static words_detector detector;

int main(void) {
  words_init(arena);
  words_detector_init(&detector, 3, 0.8f, 12, 1u << WORDS_CLASS_OTHER);
  for (uint32_t hops = 1; microphone_read(words_input(0), WORDS_HOP); hops++) {
    words_invoke();
    const int32_t word = words_detect(&detector, words_output(0));
    if (word >= 0) {
      printf("%.2f s: %s\n", (double)hops * WORDS_HOP / WORDS_SAMPLE_RATE, words_class_name(word));
    }
  }
  return 0;
}
