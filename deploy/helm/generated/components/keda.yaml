# Written by `python -m deploy.generate` from deploy/k8s/components/keda.
objects:
- apiVersion: keda.sh/v1alpha1
  kind: TriggerAuthentication
  metadata:
    name: rabbitmq
  spec:
    secretTargetRef:
    - parameter: host
      name: scaler
      key: host
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: rabbitmq-from-keda
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: rabbitmq
    policyTypes:
    - Ingress
    ingress:
    - from:
      - namespaceSelector:
          matchLabels:
            kubernetes.io/metadata.name: keda
      ports:
      - port: 15672
        protocol: TCP
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: scheduler-from-keda
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/component: scheduler
    policyTypes:
    - Ingress
    ingress:
    - from:
      - namespaceSelector:
          matchLabels:
            kubernetes.io/metadata.name: keda
      ports:
      - port: http
        protocol: TCP
- apiVersion: keda.sh/v1alpha1
  kind: ScaledObject
  metadata:
    name: worker-native
  spec:
    scaleTargetRef:
      name: worker-native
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
        queueName: pool.native
        excludeUnacknowledged: 'false'
    - type: metrics-api
      metadata:
        url: http://scheduler.tinymlaas.svc:9100/backlog
        valueLocation: pools.native
        targetValue: '4'
- apiVersion: keda.sh/v1alpha1
  kind: ScaledObject
  metadata:
    name: worker-tvm
  spec:
    scaleTargetRef:
      name: worker-tvm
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
        queueName: pool.tvm
        excludeUnacknowledged: 'false'
    - type: metrics-api
      metadata:
        url: http://scheduler.tinymlaas.svc:9100/backlog
        valueLocation: pools.tvm
        targetValue: '4'
- apiVersion: keda.sh/v1alpha1
  kind: ScaledObject
  metadata:
    name: worker-tflm
  spec:
    scaleTargetRef:
      name: worker-tflm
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
        queueName: pool.tflm
        excludeUnacknowledged: 'false'
    - type: metrics-api
      metadata:
        url: http://scheduler.tinymlaas.svc:9100/backlog
        valueLocation: pools.tflm
        targetValue: '4'
- apiVersion: keda.sh/v1alpha1
  kind: ScaledObject
  metadata:
    name: worker-cmsis-nn
  spec:
    scaleTargetRef:
      name: worker-cmsis-nn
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
        queueName: pool.cmsis-nn
        excludeUnacknowledged: 'false'
    - type: metrics-api
      metadata:
        url: http://scheduler.tinymlaas.svc:9100/backlog
        valueLocation: pools.cmsis-nn
        targetValue: '4'
- apiVersion: keda.sh/v1alpha1
  kind: ScaledObject
  metadata:
    name: worker-prepare
  spec:
    scaleTargetRef:
      name: worker-prepare
    pollingInterval: 10
    cooldownPeriod: 600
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
        queueName: pool.prepare
        excludeUnacknowledged: 'false'
    - type: metrics-api
      metadata:
        url: http://scheduler.tinymlaas.svc:9100/backlog
        valueLocation: pools.prepare
        targetValue: '4'
patches:
- target:
    kind: Deployment
    name: worker-prepare
  patch:
    metadata: {}
    spec:
      replicas: null
