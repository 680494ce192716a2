# RabbitMQ's own metrics, for the alert on a stalled farm. Their port is called `metrics` in the
# component rabbitmq, and `prometheus` in the operator's pods.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: tinymlaas-rabbitmq
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: rabbitmq}
  podMetricsEndpoints:
    - &node
      port: metrics
      path: /metrics
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: tinymlaas-rabbitmq}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
    - &queues
      port: metrics
      path: /metrics/detailed
      params:
        family: [queue_coarse_metrics, queue_consumer_count, channel_queue_metrics]
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: tinymlaas-queues}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      # Clients name their own queues, and must not be able to raise an alert.
      metricRelabelings:
        - {action: drop, sourceLabels: [queue], regex: '(tenant|reply|amq)\..*'}
        - {action: keep, sourceLabels: [queue], regex: '.*(compile\.requests|pool\.[a-z0-9_-]+)'}
    - {<<: *node, port: prometheus}
    - {<<: *queues, port: prometheus}
