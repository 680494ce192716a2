# Written by `python -m deploy.generate` from deploy/k8s/components/rabbitmq-operator.
objects:
- apiVersion: rabbitmq.com/v1beta1
  kind: RabbitmqCluster
  metadata:
    name: rabbitmq
  spec:
    replicas: 3
    image: rabbitmq
    persistence:
      storage: 20Gi
    resources:
      requests:
        cpu: 500m
        memory: 2Gi
      limits:
        cpu: '2'
        memory: 2Gi
    rabbitmq:
      additionalConfig: |
        consumer_timeout = 14400000
        max_message_size = 33554432
        disk_free_limit.absolute = 2GiB
        cluster_partition_handling = pause_minority
        management_agent.disable_metrics_collector = false
    terminationGracePeriodSeconds: 600
    override:
      statefulSet:
        spec:
          template:
            spec:
              priorityClassName: tinymlaas-scheduler
              securityContext:
                runAsNonRoot: true
                seccompProfile:
                  type: RuntimeDefault
              topologySpreadConstraints:
              - maxSkew: 1
                topologyKey: topology.kubernetes.io/zone
                whenUnsatisfiable: ScheduleAnyway
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: rabbitmq
              - maxSkew: 1
                topologyKey: kubernetes.io/hostname
                whenUnsatisfiable: DoNotSchedule
                nodeTaintsPolicy: Honor
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: rabbitmq
              initContainers:
              - name: setup-container
                securityContext:
                  allowPrivilegeEscalation: false
                  capabilities:
                    drop:
                    - ALL
              containers:
              - name: rabbitmq
                securityContext:
                  allowPrivilegeEscalation: false
                  capabilities:
                    drop:
                    - ALL
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata:
    name: rabbitmq
  spec:
    maxUnavailable: 1
    selector:
      matchLabels:
        app.kubernetes.io/name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: operator
  spec:
    importCredentialsSecret:
      name: operator
    tags:
    - administrator
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: scaler
  spec:
    importCredentialsSecret:
      name: scaler
    tags:
    - management
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: scheduler
  spec:
    importCredentialsSecret:
      name: scheduler
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: worker-cmsis-nn
  spec:
    importCredentialsSecret:
      name: worker-cmsis-nn
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: worker-native
  spec:
    importCredentialsSecret:
      name: worker-native
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: worker-tflm
  spec:
    importCredentialsSecret:
      name: worker-tflm
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: worker-tvm
  spec:
    importCredentialsSecret:
      name: worker-tvm
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: User
  metadata:
    name: worker-prepare
  spec:
    importCredentialsSecret:
      name: worker-prepare
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: operator
  spec:
    vhost: /
    userReference:
      name: operator
    permissions:
      configure: .*
      write: .*
      read: .*
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: scaler
  spec:
    vhost: /
    userReference:
      name: scaler
    permissions:
      configure: ^$
      write: ^$
      read: ^$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: scheduler
  spec:
    vhost: /
    userReference:
      name: scheduler
    permissions:
      configure: ^((reply\.|amq\.gen-).*|(tinymlaas|compile|scheduler|dead|pool)\..+)$
      write: ^(amq\.default|(reply\.|amq\.gen-).*|(tinymlaas|compile|scheduler|dead|pool)\..+)$
      read: ^((reply\.|amq\.gen-).*|(tinymlaas|compile|scheduler|dead|pool)\..+)$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: worker-cmsis-nn
  spec:
    vhost: /
    userReference:
      name: worker-cmsis-nn
    permissions:
      configure: ^amq\.gen-.*$
      write: ^(amq\.gen-.*|tinymlaas\.pools)$
      read: ^(amq\.gen-.*|pool\.cmsis\-nn(\.DQ)?|tinymlaas\.kills)$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: worker-native
  spec:
    vhost: /
    userReference:
      name: worker-native
    permissions:
      configure: ^amq\.gen-.*$
      write: ^(amq\.gen-.*|tinymlaas\.pools)$
      read: ^(amq\.gen-.*|pool\.native(\.DQ)?|tinymlaas\.kills)$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: worker-tflm
  spec:
    vhost: /
    userReference:
      name: worker-tflm
    permissions:
      configure: ^amq\.gen-.*$
      write: ^(amq\.gen-.*|tinymlaas\.pools)$
      read: ^(amq\.gen-.*|pool\.tflm(\.DQ)?|tinymlaas\.kills)$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: worker-tvm
  spec:
    vhost: /
    userReference:
      name: worker-tvm
    permissions:
      configure: ^amq\.gen-.*$
      write: ^(amq\.gen-.*|tinymlaas\.pools)$
      read: ^(amq\.gen-.*|pool\.tvm(\.DQ)?|tinymlaas\.kills)$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: Permission
  metadata:
    name: worker-prepare
  spec:
    vhost: /
    userReference:
      name: worker-prepare
    permissions:
      configure: ^amq\.gen-.*$
      write: ^(amq\.gen-.*|tinymlaas\.pools)$
      read: ^(amq\.gen-.*|pool\.prepare(\.DQ)?|tinymlaas\.kills)$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: TopicPermission
  metadata:
    name: worker-cmsis-nn-tinymlaas-pools
  spec:
    vhost: /
    userReference:
      name: worker-cmsis-nn
    permissions:
      exchange: tinymlaas.pools
      write: ^(outcome|seen)\.cmsis\-nn$
      read: ^$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: TopicPermission
  metadata:
    name: worker-native-tinymlaas-pools
  spec:
    vhost: /
    userReference:
      name: worker-native
    permissions:
      exchange: tinymlaas.pools
      write: ^(outcome|seen)\.native$
      read: ^$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: TopicPermission
  metadata:
    name: worker-tflm-tinymlaas-pools
  spec:
    vhost: /
    userReference:
      name: worker-tflm
    permissions:
      exchange: tinymlaas.pools
      write: ^(outcome|seen)\.tflm$
      read: ^$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: TopicPermission
  metadata:
    name: worker-tvm-tinymlaas-pools
  spec:
    vhost: /
    userReference:
      name: worker-tvm
    permissions:
      exchange: tinymlaas.pools
      write: ^(outcome|seen)\.tvm$
      read: ^$
    rabbitmqClusterReference:
      name: rabbitmq
- apiVersion: rabbitmq.com/v1beta1
  kind: TopicPermission
  metadata:
    name: worker-prepare-tinymlaas-pools
  spec:
    vhost: /
    userReference:
      name: worker-prepare
    permissions:
      exchange: tinymlaas.pools
      write: ^(outcome|seen)\.prepare$
      read: ^$
    rabbitmqClusterReference:
      name: rabbitmq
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
    - Egress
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
      - port: 5672
        protocol: TCP
    - from:
      - namespaceSelector:
          matchLabels:
            kubernetes.io/metadata.name: rabbitmq-system
      ports:
      - port: 15672
        protocol: TCP
      - port: 15671
        protocol: TCP
    - from:
      - namespaceSelector:
          matchLabels:
            tinymlaas.dev/scrapes: 'true'
      ports:
      - port: 15692
        protocol: TCP
      - port: 15691
        protocol: TCP
    - from:
      - podSelector:
          matchLabels:
            app.kubernetes.io/name: rabbitmq
      ports:
      - port: 4369
        protocol: TCP
      - port: 25672
        protocol: TCP
    egress:
    - to:
      - podSelector:
          matchLabels:
            app.kubernetes.io/name: rabbitmq
      ports:
      - port: 4369
        protocol: TCP
      - port: 25672
        protocol: TCP
    - ports:
      - port: 443
        protocol: TCP
      - port: 6443
        protocol: TCP
patches: []
