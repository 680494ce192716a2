/* Bridges a sensor's failed readings. Modules' headers and the device agent share this part. */
#ifndef TINYMLAAS_BRIDGE_H
#define TINYMLAAS_BRIDGE_H

#include <stdint.h>

/* How many failed readings in a row are bridged. You may define another number before this file. */
#ifndef TINYMLAAS_MAX_BRIDGED
#define TINYMLAAS_MAX_BRIDGED 1u
#endif

#define TINYMLAAS_SENSOR_DEAD (-1001)

/* The state of one axis. It must start as zeros, as a static variable does. */
struct tinymlaas_bridge {
  float last;            /* the last good value */
  uint32_t repeats_left; /* how often it may still be repeated */
};

/* Tests for NaN and infinity read these bits, since -ffast-math removes other tests. */
static inline uint32_t tinymlaas_magnitude_bits(float value) {
  volatile union { float real; uint32_t bits; } given;
  given.real = value;
  return given.bits & 0x7fffffffu;
}

/* Call it on every reading, with one element of `bridge` for each of its `axes` values.
 * It replaces a value that is NaN or infinite by the last good one of its axis.
 * Returns 0 if the reading can be used. Returns TINYMLAAS_SENSOR_DEAD if an axis has failed too
 * often in a row, or has had no good value yet: then drop the reading, and start a new window. */
static inline int32_t tinymlaas_bridge_reading(struct tinymlaas_bridge *bridge, float *reading,
    uint32_t axes) {
  int32_t status = 0;
  for (uint32_t axis = 0; axis < axes; axis++) {
    if (tinymlaas_magnitude_bits(reading[axis]) < 0x7f800000u) {
      bridge[axis].last = reading[axis];
      bridge[axis].repeats_left = TINYMLAAS_MAX_BRIDGED;
    } else if (bridge[axis].repeats_left > 0u) {
      reading[axis] = bridge[axis].last;
      bridge[axis].repeats_left--;
    } else {
      status = TINYMLAAS_SENSOR_DEAD;
    }
  }
  return status;
}

#endif
