# Written by `python -m deploy.generate` from deploy/k8s/components/arm64.
objects: []
patches:
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=scheduler
  patch:
    metadata: {}
    spec:
      template:
        spec:
          nodeSelector:
            kubernetes.io/arch: arm64
- target:
    kind: CronJob
    labelSelector: app.kubernetes.io/component=store-gc
  patch:
    metadata: {}
    spec:
      jobTemplate:
        spec:
          template:
            spec:
              nodeSelector:
                kubernetes.io/arch: arm64
