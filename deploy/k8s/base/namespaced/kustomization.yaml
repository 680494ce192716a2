# The farm itself: a scheduler and its standby, a Deployment for each pool. What it stands on
# (RabbitMQ, an S3 store) is added by an overlay's components.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tinymlaas
labels:
  - pairs:
      app.kubernetes.io/part-of: tinymlaas
    includeTemplates: true
resources:
  - network.yaml
  - ../scheduler
  - ../pools/native
  - ../pools/tvm
  - ../pools/tflm
  - ../pools/cmsis-nn
  - ../pools/prepare
configMapGenerator:
  # Every process reads these; a change rolls all Deployments, as the name has a digest of the content.
  - name: farm
    literals:
      - TINYMLAAS_HTTP_HOST=0.0.0.0
      - TINYMLAAS_LOG_FORMAT=json
      - TINYMLAAS_LOG_LEVEL=INFO
      - TINYMLAAS_QUEUE_PREFIX=
      - TINYMLAAS_S3_BUCKET=tinymlaas
      - AWS_DEFAULT_REGION=us-east-1
      - HOME=/tmp
  - name: policy
    files:
      - policy.toml
generatorOptions:
  # Pods that still run need the ConfigMap of their own version: docs/farm/gitops.md.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    kustomize.toolkit.fluxcd.io/prune: disabled
