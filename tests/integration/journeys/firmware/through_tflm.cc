// Runs the model as an application of TensorFlow Lite Micro does; see docs/firmware/migrate.md.
#include <math.h>

#include "application.h"
#include "module/net.h"
#include "tensorflow/lite/micro/micro_interpreter.h"
#include "tensorflow/lite/micro/micro_mutable_op_resolver.h"

extern const unsigned char g_model[];

static uint8_t arena[0x4000];
static tflite::MicroMutableOpResolver<1> resolver;
static tflite::MicroInterpreter interpreter(tflite::GetModel(g_model), resolver, arena, sizeof arena);

extern "C" __attribute__((weak)) void net_tflm_follow_scales();  // only an updatable module has it

bool start_model() {
  if (net_tflm_follow_scales) net_tflm_follow_scales();
  return interpreter.AllocateTensors() == kTfLiteOk;
}

template <typename Element>
static void write_integers(TfLiteTensor *input, float most) {
  Element *elements = tflite::GetTensorData<Element>(input);
  for (size_t i = 0; i < input->bytes / sizeof(Element); i++) {
#ifdef NET_AXES  // a tensor of TFLM has one scale, but a sensor has one for each axis
    elements[i] = net_quantise_reading(read_sensor(), i % NET_AXES);
#else
    const float steps = roundf(read_sensor() / input->params.scale) + input->params.zero_point;
    elements[i] = fmaxf(-most - 1, fminf(most, steps));
#endif
  }
}

static float read_score(const TfLiteTensor *output, int i) {
  if (output->type == kTfLiteFloat32) return output->data.f[i];
  const int element = output->type == kTfLiteInt8 ? output->data.int8[i] : output->data.i16[i];
  return (element - output->params.zero_point) * output->params.scale;
}

bool run_model(float scores[CLASSES]) {
  TfLiteTensor *input = interpreter.input(0);
  if (input->type == kTfLiteInt8) {
    write_integers<int8_t>(input, INT8_MAX);
  } else if (input->type == kTfLiteInt16) {
    write_integers<int16_t>(input, INT16_MAX);
  } else {
    for (size_t i = 0; i < input->bytes / sizeof(float); i++) input->data.f[i] = read_sensor();
  }
  if (interpreter.Invoke() != kTfLiteOk) return false;
  for (int i = 0; i < CLASSES; i++) scores[i] = read_score(interpreter.output(0), i);
  return true;
}
