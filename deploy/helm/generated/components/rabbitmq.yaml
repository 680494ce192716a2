# Written by `python -m deploy.generate` from deploy/k8s/components/rabbitmq.
objects:
- apiVersion: v1
  kind: ServiceAccount
  metadata:
    name: rabbitmq
  automountServiceAccountToken: false
- apiVersion: v1
  kind: Service
  metadata:
    name: rabbitmq
  spec:
    clusterIP: None
    selector:
      app.kubernetes.io/name: rabbitmq
    ports:
    - name: amqp
      port: 5672
      targetPort: amqp
    - name: management
      port: 15672
      targetPort: management
    - name: metrics
      port: 15692
      targetPort: metrics
- apiVersion: apps/v1
  kind: StatefulSet
  metadata:
    name: rabbitmq
    annotations:
      checkov.io/skip40: CKV_K8S_40=999 is the image's user, and owns the files of existing volumes.
    labels:
      app.kubernetes.io/name: rabbitmq
      app.kubernetes.io/component: broker
  spec:
    replicas: 1
    serviceName: rabbitmq
    selector:
      matchLabels:
        app.kubernetes.io/name: rabbitmq
    template:
      metadata:
        labels:
          app.kubernetes.io/name: rabbitmq
          app.kubernetes.io/component: broker
      spec:
        serviceAccountName: rabbitmq
        automountServiceAccountToken: false
        enableServiceLinks: false
        priorityClassName: tinymlaas-scheduler
        terminationGracePeriodSeconds: 120
        securityContext:
          runAsNonRoot: true
          runAsUser: 999
          runAsGroup: 999
          fsGroup: 999
          fsGroupChangePolicy: OnRootMismatch
          seccompProfile:
            type: RuntimeDefault
        containers:
        - name: rabbitmq
          image: rabbitmq
          env:
          - name: RABBITMQ_SERVER_START_ARGS
            value: -eval spawn(fun()->true=is_pid(whereis(ra_log_wal)),monitor(process,ra_log_wal),(receive(_)->(rabbit:is_running())andalso(halt(1))end)end)
          ports:
          - name: amqp
            containerPort: 5672
          - name: management
            containerPort: 15672
          - name: metrics
            containerPort: 15692
          startupProbe:
            tcpSocket:
              port: amqp
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            tcpSocket:
              port: amqp
            periodSeconds: 20
            failureThreshold: 6
          readinessProbe:
            tcpSocket:
              port: amqp
            periodSeconds: 5
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
              ephemeral-storage: 64Mi
            limits:
              cpu: '2'
              memory: 1Gi
              ephemeral-storage: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: home
            mountPath: /var/lib/rabbitmq
          - name: data
            mountPath: /var/lib/rabbitmq/mnesia
          - name: tmp
            mountPath: /tmp
          - name: log
            mountPath: /var/log/rabbitmq
          - name: configuration
            mountPath: /etc/rabbitmq/conf.d/20-tinymlaas.conf
            subPath: rabbitmq.conf
            readOnly: true
          - name: configuration
            mountPath: /etc/rabbitmq/enabled_plugins
            subPath: enabled_plugins
            readOnly: true
          - name: definitions
            mountPath: /etc/rabbitmq/definitions
            readOnly: true
        volumes:
        - name: home
          emptyDir:
            sizeLimit: 64Mi
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
        - name: log
          emptyDir:
            sizeLimit: 64Mi
        - name: configuration
          configMap:
            name: rabbitmq
        - name: definitions
          secret:
            secretName: rabbitmq-definitions
    volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
        - ReadWriteOnce
        resources:
          requests:
            storage: 10Gi
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: to-rabbitmq
  spec:
    podSelector:
      matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values:
        - scheduler
        - worker
        - devices
    policyTypes:
    - Egress
    egress:
    - to:
      - podSelector:
          matchLabels:
            app.kubernetes.io/name: rabbitmq
      ports:
      - port: 5672
        protocol: TCP
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: rabbitmq
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: rabbitmq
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
      - namespaceSelector:
          matchLabels:
            tinymlaas.dev/clients: 'true'
      ports:
      - port: amqp
        protocol: TCP
    - from:
      - namespaceSelector:
          matchLabels:
            tinymlaas.dev/scrapes: 'true'
      ports:
      - port: metrics
        protocol: TCP
- apiVersion: v1
  kind: ConfigMap
  metadata:
    name: rabbitmq
  data:
    rabbitmq.conf: |
      load_definitions = /etc/rabbitmq/definitions/definitions.json
      loopback_users = none
      log.console = true
      log.console.level = info
      log.file = false
      # A task, and a request that waits, stay unacknowledged for long: docs/farm/run-a-farm.md.
      consumer_timeout = 14400000
      # More than a task's 24 MiB; what a tenant sends beyond it RabbitMQ refuses, not the scheduler's memory.
      max_message_size = 33554432
      # The image `rabbitmq` without -management turns this on, and KEDA would read an empty queue always.
      management_agent.disable_metrics_collector = false
      # Absolute, as a share would be the node's and not the pod's.
      vm_memory_high_watermark.absolute = 700MiB
      disk_free_limit.absolute = 512MiB
    enabled_plugins: |
      [rabbitmq_management, rabbitmq_prometheus].
patches: []
