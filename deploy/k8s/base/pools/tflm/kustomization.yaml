# Written by `python -m deploy.generate` from deploy/k8s/base/pools/template/kustomization.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -tflm
labels:
  - pairs:
      tinymlaas.dev/pool: tflm
    includeSelectors: true
resources:
  - ../worker
components:
  - ../signed
patches:
  - target: {kind: Deployment, name: worker}
    path: pool.yaml
