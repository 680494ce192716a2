# Removes the S3 keys, which boto3 would prefer to every other identity. The node's own role is never
# used.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      - AWS_EC2_METADATA_DISABLED=true
patches:
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=scheduler}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: scheduler
                env:
                  - {name: AWS_ACCESS_KEY_ID, $patch: delete}
                  - {name: AWS_SECRET_ACCESS_KEY, $patch: delete}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=devices}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: devices
                env:
                  - {name: AWS_ACCESS_KEY_ID, $patch: delete}
                  - {name: AWS_SECRET_ACCESS_KEY, $patch: delete}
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
                containers:
                  - name: store-gc
                    env:
                      - {name: AWS_ACCESS_KEY_ID, $patch: delete}
                      - {name: AWS_SECRET_ACCESS_KEY, $patch: delete}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=worker}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: worker
                env:
                  - {name: AWS_ACCESS_KEY_ID, $patch: delete}
                  - {name: AWS_SECRET_ACCESS_KEY, $patch: delete}
