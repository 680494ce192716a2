# One RabbitMQ in the farm's own namespace: for development, and where no operator may be installed.
# Its users come from the Secret `rabbitmq-definitions`, which `python -m deploy.secrets` makes.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - rabbitmq.yaml
  - network.yaml
configMapGenerator:
  - name: rabbitmq
    files: [rabbitmq.conf, enabled_plugins]
generatorOptions:
  # Pods that still run need the ConfigMap of their own version: docs/farm/gitops.md.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    kustomize.toolkit.fluxcd.io/prune: disabled
