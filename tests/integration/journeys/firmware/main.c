/* The firmware for a Cortex-M4. With the agent, it first installs an image, as docs/devices/own-transport.md says. */
#include <stdio.h>

#include "application.h"

#ifdef TINYMLAAS_WITHOUT_LWM2M
#include "updater.h"

extern struct tinymlaas_agent firmware_agent;
void firmware_agent_start(void);

static _Alignas(16) uint8_t arena[0x4000];
struct tinymlaas_inference inference = {.agent = &firmware_agent, .arena = arena, .arena_bytes = sizeof arena};

static const uint8_t image[] = {
#include "image.h"
};

static bool install_image(void)
{
    struct tinymlaas_status status;
    enum tinymlaas_result result = tinymlaas_updater_write(&firmware_agent, 0, image, sizeof image, true);

    if (result == TINYMLAAS_OK) {
        result = tinymlaas_updater_activate(&firmware_agent, false);
    }
    if (tinymlaas_begin(&inference)) { /* runs the self-test */
        tinymlaas_end(&inference);
    }
    tinymlaas_updater_tick(&firmware_agent);
    tinymlaas_updater_status(&firmware_agent, &status);
    printf("update: result %d, fault %d\n", result, status.fault);
    return status.on_trial;
}
#endif

void print_line(const char *line)
{
    puts(line);
}

int main(void)
{
#ifdef TINYMLAAS_WITHOUT_LWM2M
    firmware_agent_start();
#ifdef TINYMLAAS_WEIGHTS_ONLY
    classify_recording(); /* a device has used its linked weights before an update comes */
#endif
    if (!install_image()) {
        return 1;
    }
#endif
    classify_recording();
    return 0;
}
