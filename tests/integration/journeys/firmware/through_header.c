/* Runs the model by the module's own header, as docs/firmware/use-a-module.md says. */
#include "application.h"
#include "net.h"

static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];

bool start_model(void)
{
    return net_init(arena) == 0;
}

bool run_model(float scores[CLASSES])
{
    NET_INPUT0_TYPE *input = net_input(0);

    for (uint32_t i = 0; i < NET_INPUT0_ELEMENTS; i++) {
#if defined(NET_AXES)
        input[NET_READING_INDEX(i / NET_AXES, i % NET_AXES)] = net_quantise_reading(read_sensor(), i % NET_AXES);
#elif defined(NET_INPUT0_SCALE)
        input[i] = net_quantise_input0(read_sensor());
#else
        input[i] = read_sensor();
#endif
    }
    if (net_invoke() != 0) {
        return false;
    }
    /* A detector from train --stream has the class 'background' before the movements. */
    for (int32_t i = 0; i < CLASSES; i++) {
        scores[i] = net_class_score(net_output(NET_SCORES_OUTPUT), NET_CLASSES - CLASSES + i);
    }
    return true;
}
