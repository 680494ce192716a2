#include "application.h"

#include <math.h>
#include <stdio.h>

#ifndef __AVR__
#define __flash
#endif

static const __flash float recording[] = {
#include "readings.h"
};
static const uint32_t length = sizeof recording / sizeof recording[0];
static uint32_t position;

float read_sensor(void)
{
    return position < length ? recording[position++] : NAN;
}

void classify_recording(void)
{
    if (!start_model()) {
        print_line("end: the model has not started");
        return;
    }
    position = 0;
    while (position < length) {
        float scores[CLASSES];
        char line[48];

        if (!run_model(scores)) {
            print_line("end: an inference has failed");
            return;
        }
        /* An AVR's printf has no floats. */
        sprintf(line, "scores %ld %ld %ld", lround(1e4f * scores[0]), lround(1e4f * scores[1]), lround(1e4f * scores[2]));
        print_line(line);
    }
    print_line("end: ok");
}
