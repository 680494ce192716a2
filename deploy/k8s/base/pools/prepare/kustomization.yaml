apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -prepare
labels:
  - pairs:
      tinymlaas.dev/pool: prepare
    includeSelectors: true
resources:
  - ../worker
components:
  - ../signed
patches:
  - target: {kind: Deployment, name: worker}
    path: pool.yaml
