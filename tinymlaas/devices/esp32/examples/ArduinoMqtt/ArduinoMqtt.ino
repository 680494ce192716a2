// Runs the model five times a second, and takes new weights over MQTT with TLS.
// Keep partitions.csv beside this sketch. Tools > Core Debug Level > Error shows why something fails.
#include <WiFi.h>
#include <esp_crt_bundle.h>
#include <tinymlaas_esp_mqtt.h>

const char *WIFI_SSID = "", *WIFI_PASSWORD = "";
const char *BROKER_URI = "mqtts://HOST:8883", *BROKER_USERNAME = nullptr, *BROKER_PASSWORD = nullptr;
const char *BROKER_CA = nullptr;               // in PEM, if no public authority has signed the broker's certificate
const char *DEVICE_NAME = "", *DEVICE_KEY = ""; // of `tinymlaas devices add NAME`; empty: from NVS

TINYMLAAS_INFERENCE_DEFINE(inference);

void connectToBroker() {
  esp_mqtt_client_config_t config = {};
  config.broker.address.uri = BROKER_URI;
  config.broker.verification.certificate = BROKER_CA;
  config.broker.verification.crt_bundle_attach = BROKER_CA ? nullptr : esp_crt_bundle_attach;
  config.credentials.username = BROKER_USERNAME;
  config.credentials.authentication.password = BROKER_PASSWORD;
  esp_mqtt_client_handle_t client = esp_mqtt_client_init(&config);
  if (!client || tinymlaas_esp_mqtt_attach(client, nullptr) != ESP_OK || esp_mqtt_client_start(client) != ESP_OK) {
    Serial.println("no updates: check BROKER_URI");
  }
}

void setup() {
  Serial.begin(115200);
  tinymlaas_esp_config config = {};
  config.name = DEVICE_NAME;
  config.key = DEVICE_KEY;
  config.report_seconds = 10;
  esp_err_t error = tinymlaas_esp_start(&config);
  if (error != ESP_OK) {
    Serial.printf("no updates (%s): check partitions.csv, DEVICE_NAME and DEVICE_KEY\n", esp_err_to_name(error));
    return;
  }
  WiFi.begin(WIFI_SSID, WIFI_PASSWORD);
  connectToBroker(); // the client tries again until there is a network
}

// Gives the model noise, where your sketch has its sensor, and prints the first output.
void loop() {
  if (tinymlaas_begin(&inference)) {
    static struct tinymlaas_bridge bridge; // one for each axis
    int32_t status;
    float value;
    uint32_t i = 0;
    do {
      value = random(256) / 255.0f;
      status = tinymlaas_feed_readings(&inference, &bridge, 1, i++, &value, 1);
    } while (status == 0);
    if (status == TINYMLAAS_SENSOR_DEAD) {
      Serial.printf("the sensor is dead\n");
    } else if (tinymlaas_run(&inference) == 0 && tinymlaas_dequantise(&inference, 0, 0, &value, 1)) {
      Serial.printf("weights %u: %.3f\n", (unsigned)inference.image->version, value);
    }
    tinymlaas_end(&inference);
  }
  delay(200);
}
