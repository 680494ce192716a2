# The metrics of the component seaweedfs, for the alert on its free room.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: tinymlaas-seaweedfs
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: seaweedfs}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: tinymlaas-seaweedfs}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
