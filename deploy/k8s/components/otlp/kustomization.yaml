# Spans to an OpenTelemetry collector in the namespace `observability` (docs/farm/observability.md).
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      - OTEL_EXPORTER_OTLP_ENDPOINT=http://collector.observability:4318
