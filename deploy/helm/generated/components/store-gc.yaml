# Written by `python -m deploy.generate` from deploy/k8s/components/store-gc.
objects:
- apiVersion: v1
  kind: ServiceAccount
  metadata:
    name: store-gc
  automountServiceAccountToken: false
- apiVersion: batch/v1
  kind: CronJob
  metadata:
    name: store-gc
    labels:
      app.kubernetes.io/name: store-gc
      app.kubernetes.io/component: store-gc
    annotations:
      checkov.io/skip35: CKV_K8S_35=boto3 reads credentials from variables.
  spec:
    schedule: 17 3 * * *
    concurrencyPolicy: Forbid
    startingDeadlineSeconds: 21600
    jobTemplate:
      spec:
        activeDeadlineSeconds: 72000
        backoffLimit: 2
        template:
          metadata:
            labels:
              app.kubernetes.io/name: store-gc
              app.kubernetes.io/component: store-gc
          spec:
            restartPolicy: Never
            serviceAccountName: store-gc
            automountServiceAccountToken: false
            enableServiceLinks: false
            nodeSelector:
              kubernetes.io/os: linux
              kubernetes.io/arch: amd64
            priorityClassName: tinymlaas-worker
            terminationGracePeriodSeconds: 5
            securityContext:
              runAsNonRoot: true
              runAsUser: 10001
              runAsGroup: 10001
              fsGroup: 10001
              seccompProfile:
                type: RuntimeDefault
            containers:
            - name: store-gc
              image: tinymlaas/scheduler
              command:
              - python
              - -m
              - tinymlaas
              args:
              - store
              - gc
              - --older-than
              - 30d
              envFrom:
              - configMapRef:
                  name: farm
              env:
              - name: AWS_ACCESS_KEY_ID
                valueFrom:
                  secretKeyRef:
                    name: operator
                    key: s3-access-key-id
              - name: AWS_SECRET_ACCESS_KEY
                valueFrom:
                  secretKeyRef:
                    name: operator
                    key: s3-secret-access-key
              resources:
                requests:
                  cpu: 100m
                  memory: 256Mi
                  ephemeral-storage: 16Mi
                limits:
                  cpu: '1'
                  memory: 2Gi
                  ephemeral-storage: 128Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop:
                  - ALL
              volumeMounts:
              - name: tmp
                mountPath: /tmp
            volumes:
            - name: tmp
              emptyDir:
                sizeLimit: 64Mi
patches: []
