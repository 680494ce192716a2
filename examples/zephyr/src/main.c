/* An ordinary LwM2M device with a thermometer, which also runs whatever model the server has sent it. */
#include <string.h>

#include <zephyr/app_version.h>
#include <zephyr/kernel.h>
#include <zephyr/logging/log.h>
#include <zephyr/net/lwm2m.h>

#include <tinymlaas/zephyr.h>

#include "firmware.h"

LOG_MODULE_REGISTER(sample);

TINYMLAAS_INFERENCE_DEFINE(inference);

/* All that the application does for its model. It works in real numbers, so a new model may have other scales. */
static void infer(void)
{
    const float reading = 0.25f; /* in the place of a sensor */
    static struct tinymlaas_bridge bridge; /* one for each axis */
    float score;
    int32_t status;
    uint32_t count = 0;

    if (!tinymlaas_begin(&inference)) {
        return; /* there is no model yet */
    }
    /* This sample takes a model of any size. Your firmware knows the size, and passes all values in one call. */
    while ((status = tinymlaas_feed_readings(&inference, &bridge, 1, count, &reading, 1)) == 0) {
        count++;
    }
    if (status == TINYMLAAS_SENSOR_DEAD) {
        LOG_ERR("the sensor is dead");
    } else if (tinymlaas_run(&inference) == 0 && tinymlaas_dequantise(&inference, 0, 0, &score, 1)) {
        LOG_INF("model %u: %u inputs, first output %.6f", inference.version, count, (double)score);
    }
    tinymlaas_end(&inference);
}

static void describe(uint16_t resource, const char *text)
{
    uint16_t bytes = (uint16_t)(strlen(text) + 1);

    lwm2m_set_res_buf(&LWM2M_OBJ(3, 0, resource), (void *)text, bytes, bytes, LWM2M_RES_DATA_FLAG_RO);
}

static void on_event(struct lwm2m_ctx *client, enum lwm2m_rd_client_event event)
{
    if (event == LWM2M_RD_CLIENT_EVENT_REGISTRATION_COMPLETE) {
        firmware_confirm(); /* it can reach the server, so it can be updated again */
    }
}

static bool connect_to_server(void)
{
    static struct lwm2m_ctx client = {.tls_tag = 1};
    uint8_t key[CONFIG_LWM2M_SECURITY_KEY_SIZE];
    size_t key_bytes = hex2bin(CONFIG_SAMPLE_KEY, strlen(CONFIG_SAMPLE_KEY), key, sizeof key);

    if (key_bytes == 0) {
        LOG_ERR("set CONFIG_SAMPLE_KEY to the key that 'tinymlaas devices add' printed");
        return false;
    }
    lwm2m_set_string(&LWM2M_OBJ(0, 0, 0), CONFIG_SAMPLE_SERVER);
    lwm2m_set_u8(&LWM2M_OBJ(0, 0, 2), LWM2M_SECURITY_PSK);
    lwm2m_set_opaque(&LWM2M_OBJ(0, 0, 3), CONFIG_SAMPLE_NAME, strlen(CONFIG_SAMPLE_NAME));
    lwm2m_set_opaque(&LWM2M_OBJ(0, 0, 5), (const char *)key, (uint16_t)key_bytes);
    lwm2m_set_u16(&LWM2M_OBJ(0, 0, 10), CONFIG_LWM2M_SERVER_DEFAULT_SSID);
    lwm2m_set_u16(&LWM2M_OBJ(1, 0, 0), CONFIG_LWM2M_SERVER_DEFAULT_SSID);
    return lwm2m_rd_client_start(&client, CONFIG_SAMPLE_NAME, 0, on_event, NULL) == 0;
}

int main(void)
{
    LOG_INF("firmware %s", APP_VERSION_STRING);
    describe(0, "tinymlaas");
    describe(1, "zephyr-sample");
    describe(3, APP_VERSION_STRING);
    lwm2m_create_object_inst(&LWM2M_OBJ(3303, 0));
    lwm2m_set_f64(&LWM2M_OBJ(3303, 0, 5700), 21.5);
    firmware_setup();
    if (!connect_to_server()) {
        LOG_WRN("running without a server");
    }
    for (;;) {
        infer();
        k_sleep(K_SECONDS(1));
    }
}
