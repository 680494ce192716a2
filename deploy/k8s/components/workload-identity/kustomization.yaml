# Workload identity on any cluster whose OIDC issuer the store's STS trusts: GKE, AKS, OpenShift. A pod
# takes the role ROLE_ARN_PREFIX + its ServiceAccount's name. Set ROLE_ARN_PREFIX in the ConfigMap
# `farm`, and AWS_ENDPOINT_URL_STS for another STS than that of AWS.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - ../no-s3-keys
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
                  - name: SERVICE_ACCOUNT
                    valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}
                  - {name: AWS_ROLE_ARN, value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)}
                  - {name: AWS_WEB_IDENTITY_TOKEN_FILE, value: /run/identity/token}
                volumeMounts:
                  - {name: identity, mountPath: /run/identity, readOnly: true}
            volumes:
              - name: identity
                projected:
                  sources:
                    - serviceAccountToken: {audience: sts.amazonaws.com, expirationSeconds: 3600, path: token}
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
                  - name: SERVICE_ACCOUNT
                    valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}
                  - {name: AWS_ROLE_ARN, value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)}
                  - {name: AWS_WEB_IDENTITY_TOKEN_FILE, value: /run/identity/token}
                volumeMounts:
                  - {name: identity, mountPath: /run/identity, readOnly: true}
            volumes:
              - name: identity
                projected:
                  sources:
                    - serviceAccountToken: {audience: sts.amazonaws.com, expirationSeconds: 3600, path: token}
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
                      - name: SERVICE_ACCOUNT
                        valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}
                      - {name: AWS_ROLE_ARN, value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)}
                      - {name: AWS_WEB_IDENTITY_TOKEN_FILE, value: /run/identity/token}
                    volumeMounts:
                      - {name: identity, mountPath: /run/identity, readOnly: true}
                volumes:
                  - name: identity
                    projected:
                      sources:
                        - serviceAccountToken: {audience: sts.amazonaws.com, expirationSeconds: 3600, path: token}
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
                  - name: SERVICE_ACCOUNT
                    valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}
                  - {name: AWS_ROLE_ARN, value: $(ROLE_ARN_PREFIX)$(SERVICE_ACCOUNT)}
                  - {name: AWS_WEB_IDENTITY_TOKEN_FILE, value: /run/identity/token}
                volumeMounts:
                  - {name: identity, mountPath: /run/identity, readOnly: true}
            volumes:
              - name: identity
                projected:
                  sources:
                    - serviceAccountToken: {audience: sts.amazonaws.com, expirationSeconds: 3600, path: token}
