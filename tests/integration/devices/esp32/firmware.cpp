// A firmware with the component, in C++ as a sketch is. It carries out the commands on its standard input.
#include <cstdlib>
#include <cstring>

extern "C" {
#include "idf.h"
}
#include "tinymlaas_esp_mqtt.h"

#ifdef THROUGH_TFLM
#include "digits_tflm.h"
#include "tensorflow/lite/micro/micro_interpreter.h"

static void infer()
{
    static const unsigned char model[] = {DIGITS_TFLM_MODEL};
    static uint8_t arena[20000];
    static tflite::AllOpsResolver resolver;
    static tflite::MicroInterpreter interpreter(tflite::GetModel(model), resolver, arena, sizeof arena);

    digits_tflm_follow_scales();
    interpreter.AllocateTensors();
    const TfLiteTensor &input = *interpreter.input(0), &output = *interpreter.output(0);
    for (size_t i = 0; i < input.bytes; i++) {
        input.data.int8[i] = tflite::FloatToQuantizedType<int8_t>(i % 7 / 8.f, input.params.scale, input.params.zero_point);
    }
    interpreter.Invoke();
    printf("outputs");
    for (size_t i = 0; i < output.bytes; i++) {
        printf(" %.9g", (output.data.int8[i] - output.params.zero_point) * output.params.scale);
    }
    puts("");
}
#else
TINYMLAAS_INFERENCE_DEFINE(inference);

// Prints the outputs for an input that is always the same.
static void infer()
{
    float value;
    uint32_t i = 0;

    if (!tinymlaas_begin(&inference)) {
        return;
    }
    do {
        value = static_cast<float>(i % 7) / 8;
    } while (tinymlaas_quantise(&inference, 0, i++, &value, 1));
    if (tinymlaas_run(&inference) == 0) {
        printf("outputs");
        for (i = 0; tinymlaas_dequantise(&inference, 0, i, &value, 1); i++) {
            printf(" %.9g", value);
        }
        puts("");
    }
    tinymlaas_end(&inference);
}
#endif

int main()
{
    static char command[16], topic[256], data[4096];
    const tinymlaas_esp_config config = {getenv("NAME"), getenv("KEY"), 60, nullptr};
    tinymlaas_status status;
    int number;

    power_on();
    printf("started %d\n", tinymlaas_esp_start(&config));
    printf("attached %d\n", tinymlaas_esp_mqtt_attach(nullptr, getenv("PREFIX")));
    while (scanf("%15s", command) == 1) {
        if (strcmp(command, "infer") == 0) {
            infer();
        } else if (strcmp(command, "wait") == 0 && scanf("%d", &number) == 1) {
            pass_seconds(number);
        } else if (strcmp(command, "connect") == 0 || strcmp(command, "disconnect") == 0) {
            raise_mqtt_event(command[0] == 'c' ? MQTT_EVENT_CONNECTED : MQTT_EVENT_DISCONNECTED);
        } else if (strcmp(command, "message") == 0 && scanf("%255s %d", topic, &number) == 2) {
            for (int i = 0; i < number && scanf("%2hhx", reinterpret_cast<unsigned char *>(data + i)) == 1; i++) {
            }
            deliver_message(topic, data, number);
        } else if (strcmp(command, "news") == 0) {
            printf("news %d\n", tinymlaas_esp_has_news());
        } else if (strcmp(command, "sleep") == 0) {
            tinymlaas_esp_prepare_sleep();
            reset();
        }
    }
    tinymlaas_esp_status(&status);
    printf("status %u %d %d %u\n", status.version, status.on_trial, status.fault, status.counters.inferences);
    reset();
}
