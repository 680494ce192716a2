/* Runs whichever module the agent has, as docs/devices/device-agent.md says. */
#include "application.h"
#include "updater.h"

extern struct tinymlaas_inference inference;

bool start_model(void)
{
    return true;
}

static bool write_input(void)
{
    const struct tinymlaas_tensor *input = tinymlaas_tensors(inference.image);
    const uint32_t element_bytes = input->type == TINYMLAAS_FLOAT32 ? 4 : input->type == TINYMLAAS_INT16 ? 2 : 1;

    for (uint32_t i = 0; i < input->bytes / element_bytes; i++) {
        const float value = read_sensor();

        if (!tinymlaas_quantise_readings(&inference, i, &value, 1)) {
            return false;
        }
    }
    return true;
}

bool run_model(float scores[CLASSES])
{
    if (!tinymlaas_begin(&inference)) {
        return false;
    }
    const bool ok = write_input() && tinymlaas_run(&inference) == 0 &&
                    tinymlaas_dequantise(&inference, 0, 0, scores, CLASSES);

    tinymlaas_end(&inference);
    tinymlaas_updater_tick(inference.agent);
    return ok;
}
