// An application of TensorFlow Lite Micro whose firmware also has the agent. The test writes scenario.h.
#include <stdio.h>

#include "net_tflm.h"
#include "tensorflow/lite/micro/micro_interpreter.h"
#include "tensorflow/lite/micro/micro_mutable_op_resolver.h"
#include "tinymlaas/tflm/updates.h"
#include "updater.h"

extern "C" {
extern tinymlaas_agent firmware_agent;
void firmware_agent_start(void);
}

const unsigned char model[] = {NET_TFLM_MODEL};
uint8_t arena[4001];
tflite::MicroMutableOpResolver<1> resolver;
tflite::MicroInterpreter *interpreter;
TfLiteTensor *input;
TfLiteTensor *output;

void Setup(size_t arena_bytes = 4000) {
  memset(arena, 0xa5, sizeof arena);
  interpreter = new tflite::MicroInterpreter(tflite::GetModel(model), resolver, arena + 1, arena_bytes);
  printf("allocated %d\n", interpreter->AllocateTensors() == kTfLiteOk);
  input = interpreter->input(0);
  output = interpreter->output(0);
}

void Invoke(const char *label) {
  if (interpreter->Invoke() != kTfLiteOk) exit(1);
  const auto *affine = static_cast<TfLiteAffineQuantization *>(output->quantization.params);
  printf("%s", label);
  for (int i = 0; i < output->dims->data[1]; i++) {
    const float real = affine ? (output->data.int8[i] - affine->zero_point->data[0]) * affine->scale->data[0]
                              : output->data.f[i];
    printf(" %.9g", static_cast<double>(real));
  }
  printf("\n");
  if (firmware_agent.port) tinymlaas_updater_tick(&firmware_agent);
}

void Infer(const char *label, std::initializer_list<float> sample) {
  int i = 0;
  for (const float real : sample) {
    if (input->type == kTfLiteFloat32) {
      input->data.f[i++] = real;
    } else {
      input->data.int8[i++] = roundf(real / input->params.scale) + input->params.zero_point;
    }
  }
  Invoke(label);
}

// As TFLM's examples do, which take the scales after AllocateTensors, or have them as constants.
void InferWithFirstScales(const char *label, std::initializer_list<float> sample) {
  static const TfLiteQuantizationParams of_input = input->params;
  static const TfLiteQuantizationParams of_output = output->params;
  int i = 0;
  for (const float real : sample) input->data.int8[i++] = roundf(real / of_input.scale) + of_input.zero_point;
  if (interpreter->Invoke() != kTfLiteOk) exit(1);
  printf("%s", label);
  for (i = 0; i < output->dims->data[1]; i++) {
    printf(" %.9g", static_cast<double>((output->data.int8[i] - of_output.zero_point) * of_output.scale));
  }
  printf("\n");
  tinymlaas_updater_tick(&firmware_agent);
}

void Install(std::initializer_list<uint8_t> image) {
  if (tinymlaas_updater_write(&firmware_agent, 0, image.begin(), image.size(), true) != TINYMLAAS_OK) exit(1);
  if (tinymlaas_updater_activate(&firmware_agent, false) != TINYMLAAS_OK) exit(1);
}

void PrintStatus() {
  tinymlaas_status status;
  tinymlaas_updater_tick(&firmware_agent);
  tinymlaas_updater_status(&firmware_agent, &status);
  printf("status %d %d\n", status.on_trial, status.fault);
  printf("compared %d\n", firmware_agent.comparison.compared);
}

int main() {
#include "scenario.h"
  printf("done\n");
}
