# Written by `python -m deploy.generate` from deploy/k8s/overlays/dev and additions.yaml.
# Start it with `make compose`, which writes the folder state/: docs/compose.md.
secretVariables:
  scheduler:
    TINYMLAAS_API_TOKENS:
    - api-tokens
    - tokens
    TINYMLAAS_AMQP_URL:
    - scheduler
    - amqp-url
    AWS_ACCESS_KEY_ID:
    - scheduler
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - scheduler
    - s3-secret-access-key
    TINYMLAAS_STATUS_TOKEN:
    - status-page
    - token
    TINYMLAAS_REMOVED_TENANTS:
    - api-tokens
    - removed
  worker-cmsis-nn:
    TINYMLAAS_AMQP_URL:
    - worker-cmsis-nn
    - amqp-url
    AWS_ACCESS_KEY_ID:
    - worker-cmsis-nn
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - worker-cmsis-nn
    - s3-secret-access-key
  worker-native:
    TINYMLAAS_AMQP_URL:
    - worker-native
    - amqp-url
    AWS_ACCESS_KEY_ID:
    - worker-native
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - worker-native
    - s3-secret-access-key
  worker-prepare:
    TINYMLAAS_AMQP_URL:
    - worker-prepare
    - amqp-url
    AWS_ACCESS_KEY_ID:
    - worker-prepare
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - worker-prepare
    - s3-secret-access-key
  worker-tflm:
    TINYMLAAS_AMQP_URL:
    - worker-tflm
    - amqp-url
    AWS_ACCESS_KEY_ID:
    - worker-tflm
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - worker-tflm
    - s3-secret-access-key
  worker-tvm:
    TINYMLAAS_AMQP_URL:
    - worker-tvm
    - amqp-url
    AWS_ACCESS_KEY_ID:
    - worker-tvm
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - worker-tvm
    - s3-secret-access-key
  store-gc:
    AWS_ACCESS_KEY_ID:
    - operator
    - s3-access-key-id
    AWS_SECRET_ACCESS_KEY:
    - operator
    - s3-secret-access-key
configMaps:
  policy:
    policy.toml: |
      # Shorter than in production, so that a drained node is free after minutes.
      build_seconds = 600
  rabbitmq:
    enabled_plugins: |
      [rabbitmq_management, rabbitmq_prometheus].
    rabbitmq.conf: |
      load_definitions = /etc/rabbitmq/definitions/definitions.json
      loopback_users = none
      log.console = true
      log.console.level = info
      log.file = false
      # A task, and a request that waits, stay unacknowledged for long: docs/farm.md.
      consumer_timeout = 14400000
      # More than a task's 24 MiB; what a tenant sends beyond it RabbitMQ refuses, not the scheduler's memory.
      max_message_size = 33554432
      # The image `rabbitmq` without -management turns this on, and KEDA would read an empty queue always.
      management_agent.disable_metrics_collector = false
      # Absolute, as a share would be the node's and not the pod's.
      vm_memory_high_watermark.absolute = 700MiB
      disk_free_limit.absolute = 512MiB
  prometheus:
    prometheus.yml: |
      global:
        scrape_interval: 15s
        evaluation_interval: 30s
      rule_files:
      - recording.yaml
      - alerts.yaml
      scrape_configs:
      - job_name: tinymlaas-scheduler
        dns_sd_configs:
        - names:
          - scheduler
          type: A
          port: 9100
          refresh_interval: 10s
      - job_name: tinymlaas-worker
        dns_sd_configs:
        - names:
          - worker-cmsis-nn
          - worker-native
          - worker-prepare
          - worker-tflm
          - worker-tvm
          type: A
          port: 9100
          refresh_interval: 10s
      - job_name: tinymlaas-rabbitmq
        dns_sd_configs:
        - names:
          - rabbitmq
          type: A
          port: 15692
          refresh_interval: 10s
      - job_name: tinymlaas-queues
        metrics_path: /metrics/detailed
        params:
          family:
          - queue_coarse_metrics
          - queue_consumer_count
          - channel_queue_metrics
        metric_relabel_configs:
        - action: drop
          source_labels:
          - queue
          regex: (tenant|reply|amq)\..*
        - action: keep
          source_labels:
          - queue
          regex: .*(compile\.requests|pool\.[a-z0-9_-]+)
        dns_sd_configs:
        - names:
          - rabbitmq
          type: A
          port: 15692
          refresh_interval: 10s
