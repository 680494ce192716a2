# Schedulers on arm64 nodes, from a released image or one built with SCHEDULER_PLATFORMS. Workers stay
# on amd64: tflite-micro has no other wheel.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=scheduler}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            nodeSelector: {kubernetes.io/arch: arm64}
  - target: {kind: CronJob, labelSelector: app.kubernetes.io/component=store-gc}
    patch: |-
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: any}
      spec:
        jobTemplate:
          spec:
            template:
              spec:
                nodeSelector: {kubernetes.io/arch: arm64}
