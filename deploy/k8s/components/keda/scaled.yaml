# The scheduler sends a pool as many tasks as it has workers, and one where it has none
# (docs/how-it-works.md): the queue, with what is being worked on, is never longer than that. So
# `value` is how busy workers are to be. Below 1 a pool whose workers are all busy grows by a quarter
# at each look; with 1 it would never have more than one.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker-tvm
spec:
  scaleTargetRef: {name: worker-tvm}
  pollingInterval: 10
  # Longer than a worker takes to be warm; what is being worked on counts, so none ends under a task.
  cooldownPeriod: 600
  # Until then the first one stays, though there is no task: the scheduler plans for a pool once one of
  # its workers has described itself. KEDA 2.14 or newer; the pool prepare has tasks without that.
  initialCooldownPeriod: 1800
  minReplicaCount: 0
  maxReplicaCount: 20
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Whom the autoscaler ends it chooses blindly: a busy one drains, for as long as its task takes.
        scaleDown:
          stabilizationWindowSeconds: 300
          policies:
            - {type: Percent, value: 50, periodSeconds: 60}
  triggers:
    - type: rabbitmq
      authenticationRef: {name: rabbitmq}
      metadata:
        protocol: http
        mode: QueueLength
        value: "0.8"
        queueName: pool.tvm
        excludeUnacknowledged: "false"
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker-tflm
spec:
  scaleTargetRef: {name: worker-tflm}
  pollingInterval: 10
  # Longer than a worker takes to be warm; what is being worked on counts, so none ends under a task.
  cooldownPeriod: 600
  initialCooldownPeriod: 1800
  minReplicaCount: 0
  maxReplicaCount: 20
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Whom the autoscaler ends it chooses blindly: a busy one drains, for as long as its task takes.
        scaleDown:
          stabilizationWindowSeconds: 300
          policies:
            - {type: Percent, value: 50, periodSeconds: 60}
  triggers:
    - type: rabbitmq
      authenticationRef: {name: rabbitmq}
      metadata:
        protocol: http
        mode: QueueLength
        value: "0.8"
        queueName: pool.tflm
        excludeUnacknowledged: "false"
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker-cmsis-nn
spec:
  scaleTargetRef: {name: worker-cmsis-nn}
  pollingInterval: 10
  # Longer than a worker takes to be warm; what is being worked on counts, so none ends under a task.
  cooldownPeriod: 600
  initialCooldownPeriod: 1800
  minReplicaCount: 0
  maxReplicaCount: 20
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Whom the autoscaler ends it chooses blindly: a busy one drains, for as long as its task takes.
        scaleDown:
          stabilizationWindowSeconds: 300
          policies:
            - {type: Percent, value: 50, periodSeconds: 60}
  triggers:
    - type: rabbitmq
      authenticationRef: {name: rabbitmq}
      metadata:
        protocol: http
        mode: QueueLength
        value: "0.8"
        queueName: pool.cmsis-nn
        excludeUnacknowledged: "false"
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker-prepare
spec:
  scaleTargetRef: {name: worker-prepare}
  pollingInterval: 10
  # Longer than a worker takes to be warm; what is being worked on counts, so none ends under a task.
  cooldownPeriod: 600
  minReplicaCount: 0
  maxReplicaCount: 20
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Whom the autoscaler ends it chooses blindly: a busy one drains, for as long as its task takes.
        scaleDown:
          stabilizationWindowSeconds: 300
          policies:
            - {type: Percent, value: 50, periodSeconds: 60}
  triggers:
    - type: rabbitmq
      authenticationRef: {name: rabbitmq}
      metadata:
        protocol: http
        mode: QueueLength
        value: "0.8"
        queueName: pool.prepare
        excludeUnacknowledged: "false"
