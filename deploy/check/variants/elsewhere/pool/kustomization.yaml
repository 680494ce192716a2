# A pool of a compiler from outside, as docs/farm/kubernetes-install.md tells: a worker and its signer like the others'.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -elementwise
labels:
  - pairs:
      tinymlaas.dev/pool: elementwise
    includeSelectors: true
resources:
  - ../../../../k8s/base/pools/worker
components:
  - ../../../../k8s/base/pools/signed
patches:
  - target: {kind: Deployment, name: worker}
    path: pool.yaml
