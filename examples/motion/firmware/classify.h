/* Classifies a stream of sensor readings, window by window: the part to keep for a real sensor. */
#include <string.h>
#include "motion.h"

enum { STRIDE = 8 };

static _Alignas(MOTION_ARENA_ALIGN) uint8_t arena[MOTION_ARENA_BYTES];
/* An inference may overwrite the module's input. */
static MOTION_INPUT0_TYPE window[MOTION_INPUT0_ELEMENTS];
static unsigned filled;
static struct tinymlaas_bridge bridge[MOTION_AXES];

/* Begins a stream. */
static void classify_begin(void) {
  motion_init(arena);
  memset(bridge, 0, sizeof bridge);
  filled = 0;
}

/* Takes one reading, in the logs' units, with NAN for a failed read.
 * Returns the class if it completes a window, else -1 or TINYMLAAS_SENSOR_DEAD. */
static int classify(const float given[MOTION_AXES]) {
  float reading[MOTION_AXES];
  memcpy(reading, given, sizeof reading);
  if (tinymlaas_bridge_reading(bridge, reading, MOTION_AXES) != 0) {
    filled = 0;
    return TINYMLAAS_SENSOR_DEAD;
  }
  for (unsigned axis = 0; axis < MOTION_AXES; axis++) {
    window[filled++] = motion_quantise_reading(reading[axis], axis);
  }
  if (filled < MOTION_INPUT0_ELEMENTS) {
    return -1;
  }
  memcpy(motion_input(0), window, sizeof window);
  filled -= STRIDE * MOTION_AXES;
  memmove(window, window + STRIDE * MOTION_AXES, filled * sizeof *window);
  if (motion_invoke() != 0) {
    return -1;
  }
  return (int)motion_best_class(motion_output(MOTION_SCORES_OUTPUT));
}
