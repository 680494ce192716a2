#include <net.h>

#include "application.h"

void print_line(const char *line) { Serial.println(line); }

void setup() {
  Serial.begin(115200);
  classify_recording();
}

void loop() {}
