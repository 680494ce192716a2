/* Runs the model five times a second, and takes new weights over MQTT with TLS. Set it up with `idf.py menuconfig`. */
#include <stdbool.h>

#include "esp_crt_bundle.h"
#include "esp_log.h"
#include "esp_random.h"
#include "freertos/FreeRTOS.h"
#include "freertos/task.h"
#include "nvs_flash.h"
#include "tinymlaas_esp_mqtt.h"

#define OR_NULL(text) ((text)[0] != 0 ? (text) : NULL)

void join_wifi(void);

TINYMLAAS_INFERENCE_DEFINE(inference);

/* Gives the model noise, where your firmware has its sensor, and logs the largest output. */
static void classify(void)
{
    static struct tinymlaas_bridge bridge; /* one for each axis */
    int32_t status;
    float value, top = 0.0f;
    uint32_t best = 0, i = 0;

    if (!tinymlaas_begin(&inference)) {
        return;
    }
    do {
        value = (float)(esp_random() % 256) / 255.0f;
        status = tinymlaas_feed_readings(&inference, &bridge, 1, i++, &value, 1);
    } while (status == 0);
    if (status == TINYMLAAS_SENSOR_DEAD) {
        ESP_LOGE("example", "the sensor is dead");
    } else if (tinymlaas_run(&inference) == 0) {
        for (i = 0; tinymlaas_dequantise(&inference, 0, i, &value, 1); i++) {
            if (i == 0 || value > top) {
                best = i;
                top = value;
            }
        }
        const char *name = tinymlaas_class_name(inference.image, best); /* these weights' own */
        ESP_LOGI("example", "output %u %s: %.3f", (unsigned)best, name != NULL ? name : "", top);
    }
    tinymlaas_end(&inference);
}

static void connect_to_broker(void)
{
#ifdef HAS_BROKER_CA
    extern const char broker_ca[] __asm__("_binary_broker_ca_pem_start");
#endif
    const esp_mqtt_client_config_t config = {
        .broker.address.uri = CONFIG_EXAMPLE_BROKER_URI,
#ifdef HAS_BROKER_CA
        .broker.verification.certificate = broker_ca,
#else
        .broker.verification.crt_bundle_attach = esp_crt_bundle_attach,
#endif
        .credentials.username = OR_NULL(CONFIG_EXAMPLE_BROKER_USERNAME),
        .credentials.authentication.password = OR_NULL(CONFIG_EXAMPLE_BROKER_PASSWORD),
    };
    esp_mqtt_client_handle_t client = esp_mqtt_client_init(&config);

    if (client == NULL || tinymlaas_esp_mqtt_attach(client, NULL) != ESP_OK || esp_mqtt_client_start(client) != ESP_OK) {
        ESP_LOGE("example", "no updates: check the menu Example of 'idf.py menuconfig'");
    }
}

void app_main(void)
{
    const struct tinymlaas_esp_config config = {
        .name = CONFIG_EXAMPLE_DEVICE_NAME,
        .key = CONFIG_EXAMPLE_DEVICE_KEY,
        .report_seconds = CONFIG_EXAMPLE_REPORT_SECONDS,
    };

    ESP_ERROR_CHECK(nvs_flash_init());
    if (tinymlaas_esp_start(&config) == ESP_OK) {
        join_wifi();
        connect_to_broker();
    }
    for (;;) {
        classify();
        vTaskDelay(pdMS_TO_TICKS(200));
    }
}
