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
  # The SeaweedFS that comes with the farm. Remove this job if you have another store.
  - job_name: tinymlaas-seaweedfs
    static_configs:
      - targets: ["seaweedfs-1:9325"]
  # Each node of RabbitMQ, with its plugin rabbitmq_prometheus. The rules use these two job names.
  - job_name: tinymlaas-rabbitmq
    static_configs:
      - targets: ["rabbitmq-1:15692"]
  - job_name: tinymlaas-queues
    metrics_path: /metrics/detailed
    params:
      family: [queue_coarse_metrics, queue_consumer_count, channel_queue_metrics]
    static_configs:
      - targets: ["rabbitmq-1:15692"]
    metric_relabel_configs:
      # Clients name their own queues, and must not be able to raise an alert.
      - {action: drop, source_labels: [queue], regex: '(tenant|reply|amq)\..*'}
      # If farms share the broker, replace .* with this farm's TINYMLAAS_QUEUE_PREFIX.
      - {action: keep, source_labels: [queue], regex: '.*(compile\.requests|pool\.[a-z0-9_-]+)'}
