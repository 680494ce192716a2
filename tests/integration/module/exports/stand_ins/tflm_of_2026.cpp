// An application for TensorFlow Lite Micro as of December 2026. It also builds with that checkout.
#include <cstdio>

#include "tensorflow/lite/micro/c/common.h"
#include "tensorflow/lite/micro/kernels/internal/tensor_ctypes.h"
#include "tensorflow/lite/micro/micro_arena_constants.h"
#include "tensorflow/lite/micro/micro_interpreter.h"
#include "tensorflow/lite/micro/micro_log.h"
#include "tensorflow/lite/micro/micro_mutable_op_resolver.h"
#include "tensorflow/lite/micro/micro_profiler.h"
#include "tensorflow/lite/micro/micro_time.h"
#include "tensorflow/lite/micro/micro_utils.h"
#include "tensorflow/lite/micro/schema/schema_generated.h"
#include "tensorflow/lite/micro/system_setup.h"

static int setups;

namespace tflite::micro {
void InitializeTarget() { setups++; }
}  // namespace tflite::micro

uint32_t tflite::micro::GetCurrentTimeTicks() { return 7; }

using namespace tflite;
using namespace tflite::micro;

alignas(MicroArenaBufferAlignment()) static uint8_t tensor_arena[16000];

int recognise(const void *array) {
  InitializeTarget();
  tflite::InitializeTarget();
  tflite::micro::MicroMutableOpResolver<4> resolver;
  resolver.AddConv2D(tflite::micro::Register_CONV_2D_INT8());
  resolver.AddFullyConnected(Register_FULLY_CONNECTED_FLOAT32());
  resolver.AddPad(tflite::Register_PAD_INT8());
  resolver.AddDecode();
  tflite::micro::MicroInterpreter interpreter(GetModel(array), resolver, tensor_arena,
                                              sizeof tensor_arena);
  if (interpreter.AllocateTensors() != tflite::micro::kTfLiteOk) return 1;

  tflite::TfLiteTensor *input = interpreter.input(0);
  const float ones[2] = {1.0f, -1.0f};
  int8_t *pixels = tflite::micro::GetTensorData<int8_t>(input);
  Quantize(ones, pixels, 2, 0.25f, 3);
  float reals[2];
  tflite::micro::Dequantize(pixels, 2, 0.5f, 1, reals);
  const tflite::micro::TfLiteStatus status = interpreter.Invoke();

  char line[80];
  MicroSnprintf(line, sizeof line, "%d setups, %d ticks, %d bytes, reals %d %d, status %d", setups,
                int(GetCurrentTimeTicks()), ElementCount(*input->dims) * TfLiteTypeGetSize(input->type),
                int(reals[0]), int(reals[1]), int(status));
  return printf("%s", line) < 0;
}
