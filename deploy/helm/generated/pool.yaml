# Written by `python -m deploy.generate` from deploy/k8s/base/pools/template.
objects:
- apiVersion: v1
  automountServiceAccountToken: false
  kind: ServiceAccount
  metadata:
    labels:
      app.kubernetes.io/component: worker
      app.kubernetes.io/name: worker
      tinymlaas.dev/pool: __POOL__
      app.kubernetes.io/part-of: tinymlaas
    name: worker-__POOL__
- apiVersion: apps/v1
  kind: Deployment
  metadata:
    annotations:
      checkov.io/skip35: CKV_K8S_35=Jobs run in a sandbox with an environment of their own, without these variables.
    labels:
      app.kubernetes.io/component: worker
      app.kubernetes.io/name: worker
      tinymlaas.dev/pool: __POOL__
      app.kubernetes.io/part-of: tinymlaas
    name: worker-__POOL__
  spec:
    revisionHistoryLimit: 3
    selector:
      matchLabels:
        app.kubernetes.io/component: worker
        app.kubernetes.io/name: worker
        tinymlaas.dev/pool: __POOL__
    strategy:
      rollingUpdate:
        maxSurge: 25%
        maxUnavailable: 0
    template:
      metadata:
        labels:
          app.kubernetes.io/component: worker
          app.kubernetes.io/name: worker
          tinymlaas.dev/pool: __POOL__
          app.kubernetes.io/part-of: tinymlaas
      spec:
        automountServiceAccountToken: false
        containers:
        - args:
          - --pool
          - __POOL__
          - --http-port
          - '9100'
          command:
          - python
          - -m
          - tinymlaas.workers
          env:
          - name: TINYMLAAS_JOB_MEMORY
            value: 4GiB
          - name: TINYMLAAS_AMQP_URL
            valueFrom:
              secretKeyRef:
                key: amqp-url
                name: worker-__POOL__
          - name: AWS_ACCESS_KEY_ID
            valueFrom:
              secretKeyRef:
                key: s3-access-key-id
                name: worker-__POOL__
          - name: AWS_SECRET_ACCESS_KEY
            valueFrom:
              secretKeyRef:
                key: s3-secret-access-key
                name: worker-__POOL__
          - name: TINYMLAAS_SIGNER
            value: /run/tinymlaas/signer/socket
          - name: TINYMLAAS_KEYRING
            value: /etc/tinymlaas/keyring/keyring.json
          - name: TINYMLAAS_DRAIN_SECONDS
            value: '1590'
          - name: XDG_CACHE_HOME
            value: /var/cache
          envFrom:
          - configMapRef:
              name: farm
          image: __IMAGE__
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          name: worker
          ports:
          - containerPort: 9100
            name: http
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              cpu: '2'
              ephemeral-storage: 4Gi
              memory: 6Gi
            requests:
              cpu: '1'
              ephemeral-storage: 1Gi
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
            seccompProfile:
              localhostProfile: profiles/tinymlaas-worker.json
              type: Localhost
          startupProbe:
            failureThreshold: 90
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
          volumeMounts:
          - mountPath: /etc/tinymlaas/keyring
            name: keyring
            readOnly: true
          - mountPath: /run/tinymlaas
            name: signer
          - mountPath: /tmp
            name: tmp
          - mountPath: /var/cache/tinymlaas
            name: cache
        enableServiceLinks: false
        initContainers:
        - command:
          - install
          - -m
          - '0600'
          - /etc/tinymlaas/key/builder-__POOL__.key
          - /run/key/builder-__POOL__.key
          image: __IMAGE__
          name: key
          resources:
            limits:
              cpu: 100m
              ephemeral-storage: 16Mi
              memory: 64Mi
            requests:
              cpu: 10m
              ephemeral-storage: 8Mi
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
          - mountPath: /etc/tinymlaas/key
            name: secret-key
            readOnly: true
          - mountPath: /run/key
            name: key
        - args:
          - --pool
          - __POOL__
          - --keys
          - /run/key
          - --socket
          - /run/tinymlaas/signer/socket
          command:
          - python
          - -m
          - tinymlaas.signer
          env:
          - name: HOME
            value: /tmp
          - name: TINYMLAAS_LOG_FORMAT
            value: json
          image: __IMAGE__
          name: signer
          resources:
            limits:
              cpu: 500m
              ephemeral-storage: 16Mi
              memory: 256Mi
            requests:
              cpu: 10m
              ephemeral-storage: 8Mi
              memory: 64Mi
          restartPolicy: Always
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          startupProbe:
            exec:
              command:
              - test
              - -S
              - /run/tinymlaas/signer/socket
            failureThreshold: 60
            periodSeconds: 1
          volumeMounts:
          - mountPath: /run/key
            name: key
          - mountPath: /run/tinymlaas
            name: signer
        nodeSelector:
          kubernetes.io/arch: amd64
          kubernetes.io/os: linux
        priorityClassName: tinymlaas-worker
        securityContext:
          fsGroup: 10001
          runAsGroup: 10001
          runAsNonRoot: true
          runAsUser: 10001
          seccompProfile:
            type: RuntimeDefault
        serviceAccountName: worker-__POOL__
        terminationGracePeriodSeconds: 1680
        topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: worker
              app.kubernetes.io/name: worker
              tinymlaas.dev/pool: __POOL__
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
        volumes:
        - name: secret-key
          secret:
            defaultMode: 288
            secretName: signing-key-__POOL__
        - configMap:
            name: keyring
          name: keyring
        - emptyDir:
            medium: Memory
            sizeLimit: 1Mi
          name: key
        - emptyDir:
            sizeLimit: 1Mi
          name: signer
        - emptyDir:
            sizeLimit: 2Gi
          name: tmp
        - emptyDir:
            sizeLimit: 1Gi
          name: cache
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata:
    labels:
      app.kubernetes.io/component: worker
      app.kubernetes.io/name: worker
      tinymlaas.dev/pool: __POOL__
      app.kubernetes.io/part-of: tinymlaas
    name: worker-__POOL__
  spec:
    maxUnavailable: 50%
    selector:
      matchLabels:
        app.kubernetes.io/component: worker
        app.kubernetes.io/name: worker
        tinymlaas.dev/pool: __POOL__
    unhealthyPodEvictionPolicy: AlwaysAllow
byComponent:
  external-secrets:
  - apiVersion: external-secrets.io/v1
    kind: ExternalSecret
    metadata:
      name: worker-__POOL__
      labels:
        rabbitmq.com/topology-operator: 'true'
    spec:
      refreshInterval: 1h
      secretStoreRef:
        kind: SecretStore
        name: tinymlaas
      dataFrom:
      - extract:
          key: tinymlaas/worker-__POOL__
  - apiVersion: external-secrets.io/v1
    kind: ExternalSecret
    metadata:
      name: signing-key-__POOL__
    spec:
      refreshInterval: 1h
      secretStoreRef:
        kind: SecretStore
        name: tinymlaas
      dataFrom:
      - extract:
          key: tinymlaas/signing-key-__POOL__
  keda:
  - apiVersion: keda.sh/v1alpha1
    kind: ScaledObject
    metadata:
      name: worker-__POOL__
    spec:
      scaleTargetRef:
        name: worker-__POOL__
      pollingInterval: 10
      cooldownPeriod: 600
      initialCooldownPeriod: 1800
      minReplicaCount: 0
      maxReplicaCount: 20
      advanced:
        horizontalPodAutoscalerConfig:
          behavior:
            scaleDown:
              stabilizationWindowSeconds: 300
              policies:
              - type: Percent
                value: 50
                periodSeconds: 60
      triggers:
      - type: rabbitmq
        authenticationRef:
          name: rabbitmq
        metadata:
          protocol: http
          mode: QueueLength
          value: '0.8'
          queueName: pool.__POOL__
          excludeUnacknowledged: 'false'
      - type: metrics-api
        metadata:
          url: http://scheduler.tinymlaas.svc:9100/backlog
          valueLocation: pools.__POOL__
          targetValue: '4'
