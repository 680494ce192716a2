# Written by `python -m deploy.generate` from deploy/k8s/components/seaweedfs.
objects:
- apiVersion: v1
  kind: ServiceAccount
  metadata:
    name: seaweedfs
  automountServiceAccountToken: false
- apiVersion: v1
  kind: Service
  metadata:
    name: seaweedfs
  spec:
    clusterIP: None
    selector:
      app.kubernetes.io/name: seaweedfs
    ports:
    - name: s3
      port: 8333
      targetPort: s3
    - name: metrics
      port: 9325
      targetPort: metrics
- apiVersion: apps/v1
  kind: StatefulSet
  metadata:
    name: seaweedfs
    labels:
      app.kubernetes.io/name: seaweedfs
      app.kubernetes.io/component: store
  spec:
    replicas: 1
    serviceName: seaweedfs
    selector:
      matchLabels:
        app.kubernetes.io/name: seaweedfs
    template:
      metadata:
        labels:
          app.kubernetes.io/name: seaweedfs
          app.kubernetes.io/component: store
      spec:
        serviceAccountName: seaweedfs
        automountServiceAccountToken: false
        enableServiceLinks: false
        priorityClassName: tinymlaas-scheduler
        terminationGracePeriodSeconds: 60
        securityContext:
          runAsNonRoot: true
          runAsUser: 10002
          runAsGroup: 10002
          fsGroup: 10002
          fsGroupChangePolicy: OnRootMismatch
          seccompProfile:
            type: RuntimeDefault
        initContainers:
        - name: durable-writes
          image: tinymlaas/scheduler
          restartPolicy: Always
          command:
          - python
          - -m
          - tinymlaas.system.durable_folder
          args:
          - /data
          - --watch
          - /run/durable-writes/ready
          startupProbe:
            exec:
              command:
              - test
              - -e
              - /run/durable-writes/ready
            periodSeconds: 1
            failureThreshold: 300
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
              ephemeral-storage: 8Mi
            limits:
              cpu: 500m
              memory: 128Mi
              ephemeral-storage: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: data
            mountPath: /data
          - name: durable-writes
            mountPath: /run/durable-writes
        containers:
        - name: seaweedfs
          image: seaweedfs
          command:
          - weed
          - -logtostderr=true
          - mini
          args:
          - -dir=/data
          - -ip=127.0.0.1
          - -ip.bind=0.0.0.0
          - -bucket=tinymlaas
          - -master.telemetry=false
          - -master.volumeSizeLimitMB=64
          - -volume.max=1000
          - -filer.localSocket=/tmp/filer.sock
          - -webdav=false
          - -admin.ui=false
          - -metricsPort=9325
          - -s3.port=8333
          - -s3.localSocket=/tmp/s3.sock
          - -s3.config=/etc/seaweedfs/s3.json
          - -s3.port.iceberg=0
          - -s3.port.lance=0
          - -s3.allowDeleteBucketNotEmpty=false
          - -s3.autoCreateBucket=false
          env:
          - name: HOME
            value: /tmp
          - name: WEED_MASTER_VOLUME_GROWTH_COPY_1
            value: '1'
          - name: GOMEMLIMIT
            value: 700MiB
          ports:
          - name: s3
            containerPort: 8333
          - name: metrics
            containerPort: 9325
          startupProbe:
            tcpSocket:
              port: s3
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            tcpSocket:
              port: s3
            periodSeconds: 20
            failureThreshold: 6
          readinessProbe:
            tcpSocket:
              port: s3
            periodSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
              ephemeral-storage: 64Mi
            limits:
              cpu: '2'
              memory: 1Gi
              ephemeral-storage: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: data
            mountPath: /data
          - name: tmp
            mountPath: /tmp
          - name: identities
            mountPath: /etc/seaweedfs
            readOnly: true
        volumes:
        - name: tmp
          emptyDir:
            sizeLimit: 128Mi
        - name: durable-writes
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
        - name: identities
          secret:
            secretName: seaweedfs-identities
    volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
        - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: to-seaweedfs
  spec:
    podSelector:
      matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values:
        - scheduler
        - worker
        - devices
        - store-gc
    policyTypes:
    - Egress
    egress:
    - to:
      - podSelector:
          matchLabels:
            app.kubernetes.io/name: seaweedfs
      ports:
      - port: 8333
        protocol: TCP
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: seaweedfs
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: seaweedfs
    policyTypes:
    - Ingress
    ingress:
    - from:
      - podSelector:
          matchExpressions:
          - key: app.kubernetes.io/component
            operator: In
            values:
            - scheduler
            - worker
            - devices
            - store-gc
      - namespaceSelector:
          matchLabels:
            tinymlaas.dev/clients: 'true'
      ports:
      - port: s3
        protocol: TCP
    - from:
      - namespaceSelector:
          matchLabels:
            tinymlaas.dev/scrapes: 'true'
      ports:
      - port: metrics
        protocol: TCP
patches:
- target:
    kind: ConfigMap
    name: farm
  patch:
    data:
      TINYMLAAS_S3_ENDPOINT: http://seaweedfs:8333
