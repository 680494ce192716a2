# Written by `python -m deploy.generate` from deploy/k8s/components/workload-identity.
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
    labelSelector: app.kubernetes.io/component=scheduler
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: scheduler
            env:
            - name: SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: AWS_ROLE_ARN
              value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)
            - name: AWS_WEB_IDENTITY_TOKEN_FILE
              value: /run/identity/token
            volumeMounts:
            - name: identity
              mountPath: /run/identity
              readOnly: true
          volumes:
          - name: identity
            projected:
              sources:
              - serviceAccountToken:
                  audience: sts.amazonaws.com
                  expirationSeconds: 3600
                  path: token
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
            - name: SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: AWS_ROLE_ARN
              value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)
            - name: AWS_WEB_IDENTITY_TOKEN_FILE
              value: /run/identity/token
            volumeMounts:
            - name: identity
              mountPath: /run/identity
              readOnly: true
          volumes:
          - name: identity
            projected:
              sources:
              - serviceAccountToken:
                  audience: sts.amazonaws.com
                  expirationSeconds: 3600
                  path: token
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
                - name: SERVICE_ACCOUNT
                  valueFrom:
                    fieldRef:
                      fieldPath: spec.serviceAccountName
                - name: AWS_ROLE_ARN
                  value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)
                - name: AWS_WEB_IDENTITY_TOKEN_FILE
                  value: /run/identity/token
                volumeMounts:
                - name: identity
                  mountPath: /run/identity
                  readOnly: true
              volumes:
              - name: identity
                projected:
                  sources:
                  - serviceAccountToken:
                      audience: sts.amazonaws.com
                      expirationSeconds: 3600
                      path: token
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
            - name: SERVICE_ACCOUNT
              valueFrom:
                fieldRef:
                  fieldPath: spec.serviceAccountName
            - name: AWS_ROLE_ARN
              value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)
            - name: AWS_WEB_IDENTITY_TOKEN_FILE
              value: /run/identity/token
            volumeMounts:
            - name: identity
              mountPath: /run/identity
              readOnly: true
          volumes:
          - name: identity
            projected:
              sources:
              - serviceAccountToken:
                  audience: sts.amazonaws.com
                  expirationSeconds: 3600
                  path: token
