# Written by `python -m deploy.generate` from deploy/k8s/components/irsa.
objects: []
patches:
- target:
    kind: ConfigMap
    name: farm
  patch:
    data:
      AWS_EC2_METADATA_DISABLED: 'true'
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=scheduler
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: scheduler
            env:
            - name: AWS_ACCESS_KEY_ID
              $patch: delete
            - name: AWS_SECRET_ACCESS_KEY
              $patch: delete
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=devices
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: devices
            env:
            - name: AWS_ACCESS_KEY_ID
              $patch: delete
            - name: AWS_SECRET_ACCESS_KEY
              $patch: delete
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
              containers:
              - name: store-gc
                env:
                - name: AWS_ACCESS_KEY_ID
                  $patch: delete
                - name: AWS_SECRET_ACCESS_KEY
                  $patch: delete
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=worker
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: worker
            env:
            - name: AWS_ACCESS_KEY_ID
              $patch: delete
            - name: AWS_SECRET_ACCESS_KEY
              $patch: delete
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=worker
  patch:
    metadata: {}
    spec:
      template:
        metadata:
          annotations:
            eks.amazonaws.com/skip-containers: key,signer
