# An example: how Prometheus scrapes a farm of processes with fixed addresses. On Kubernetes
# deploy/k8s/components/prometheus-operator does the same by PodMonitor and PrometheusRule.
# The error budget looks back 30 days: start it with --storage.tsdb.retention.time=31d or more.
global:
  scrape_interval: 15s
  evaluation_interval: 30s

rule_files:
  - rules/recording.yaml
  - rules/alerts.yaml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["alertmanager:9093"]

scrape_configs:
  - job_name: tinymlaas-scheduler
    static_configs:
      - targets: ["scheduler-1:9100", "scheduler-2:9100"]
  - job_name: tinymlaas-worker
    static_configs:
      - targets: ["native-1:9100", "tvm-1:9100", "cmsis-nn-1:9100", "tflm-1:9100", "prepare-1:9100"]
  - job_name: tinymlaas-devices
    static_configs:
      - targets: ["devices-1:9100"]
