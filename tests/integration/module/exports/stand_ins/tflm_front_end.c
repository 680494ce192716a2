/* Uses TensorFlow Lite Micro's C front end. The test writes samples.h and settings.h. */
#include <stdio.h>

#include "tensorflow/lite/experimental/microfrontend/lib/frontend.h"
#include "tensorflow/lite/experimental/microfrontend/lib/frontend_util.h"

static const int16_t samples[] = {
#include "samples.h"
};

static void print_features(struct FrontendState *state, size_t piece) {
  const size_t count = sizeof samples / sizeof *samples;
  size_t read;
  for (size_t at = 0; at < count; at += read) {
    const struct FrontendOutput output = FrontendProcessSamples(state, samples + at, piece < count - at ? piece : count - at, &read);
    for (size_t i = 0; i < output.size; i++) printf("%u ", output.values[i]);
  }
}

int main(void) {
  struct FrontendConfig config;
  struct FrontendState state;
  int rate = 16000;
  FrontendFillConfigWithDefaults(&config);
#include "settings.h"
  if (!FrontendPopulateState(&config, &state, rate)) puts("refused");
  print_features(&state, 1000);
  FrontendReset(&state);
  print_features(&state, 77);
  FrontendFreeStateContents(&state);
  return 0;
}
