# Written by `python -m deploy.generate` from deploy/k8s/components/otlp.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: to-collector
  spec:
    podSelector:
      matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values:
        - scheduler
        - worker
        - devices
    policyTypes:
    - Egress
    egress:
    - to:
      - namespaceSelector:
          matchLabels:
            kubernetes.io/metadata.name: observability
      ports:
      - port: 4318
        protocol: TCP
patches:
- target:
    kind: ConfigMap
    name: farm
  patch:
    data:
      OTEL_EXPORTER_OTLP_ENDPOINT: http://collector.observability:4318
