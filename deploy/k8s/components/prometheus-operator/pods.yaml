apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: scheduler
spec:
  selector:
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [scheduler, devices]}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      relabelings:
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          targetLabel: job
          replacement: tinymlaas-$1
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: workers
spec:
  selector:
    matchLabels: {app.kubernetes.io/component: worker}
  podTargetLabels: [tinymlaas.dev/pool]
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: tinymlaas-worker}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
