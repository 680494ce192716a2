/* Plays recordings from flash in place of a sensor, and counts the windows that are right. */
#include <stdio.h>
#include "classify.h"

#ifdef __AVR__
#include <avr/pgmspace.h>
#define IN_FLASH PROGMEM
#define read_flash memcpy_P
#else
#define IN_FLASH
#define read_flash memcpy
#endif
#include "recordings.h"

static void replay(void (*print_line)(const char *text)) {
  char line[80];
  unsigned windows = 0, right = 0;
  for (int recording = 0; recording < RECORDINGS; recording++) {
    const int truth = exercises[recording];
    classify_begin();
    for (int i = 0; i < READINGS; i++) {
      int16_t logged[MOTION_AXES];
      float reading[MOTION_AXES];
      read_flash(logged, recordings[recording][i], sizeof logged);
      for (unsigned axis = 0; axis < MOTION_AXES; axis++) {
        reading[axis] = logged[axis];
      }
      const int found = classify(reading);
      if (found >= 0) {
        right += found == truth;
        snprintf(line, sizeof line, "window %u: %s (was %s)", ++windows, names[found], names[truth]);
        print_line(line);
      }
    }
  }
  snprintf(line, sizeof line, "accuracy: %u of %u windows, %u%%", right, windows,
           windows ? (100u * right + windows / 2) / windows : 0);
  print_line(line);
}
