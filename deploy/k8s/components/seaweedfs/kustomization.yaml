# One S3 server in the farm's own namespace: for development, and where there is no other. Its users
# come from the Secret `seaweedfs-identities`, which `python -m deploy.secrets` makes.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - seaweedfs.yaml
  - network.yaml
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      - TINYMLAAS_S3_ENDPOINT=http://seaweedfs:8333
  - name: seaweedfs-keeper
    files: [keeper.sh]
generatorOptions:
  # Pods that still run need the ConfigMap of their own version: docs/farm/gitops.md.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    kustomize.toolkit.fluxcd.io/prune: disabled
