apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -native
labels:
  - pairs:
      tinymlaas.dev/pool: native
    includeSelectors: true
resources:
  - ../worker
components:
  - ../signed
patches:
  - target: {kind: Deployment, name: worker}
    path: pool.yaml
