apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -__POOL__
labels:
  - pairs:
      tinymlaas.dev/pool: __POOL__
    includeSelectors: true
resources:
  - ../worker
components:
  - ../signed
patches:
  - target: {kind: Deployment, name: worker}
    path: pool.yaml
