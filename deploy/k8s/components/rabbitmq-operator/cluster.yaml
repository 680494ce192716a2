apiVersion: rabbitmq.com/v1beta1
kind: RabbitmqCluster
metadata:
  name: rabbitmq
spec:
  replicas: 3
  image: rabbitmq
  persistence: {storage: 20Gi}
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {cpu: "2", memory: 2Gi}
  rabbitmq:
    # Management and rabbitmq_prometheus are on by the operator's own choice. The image `rabbitmq`
    # without -management keeps no lengths of queues unless told to, and KEDA would read 0.
    # pause_minority acts only in an upgraded cluster that still uses Mnesia; Khepri ignores it.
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
              seccompProfile: {type: RuntimeDefault}
            topologySpreadConstraints:
              - maxSkew: 1
                topologyKey: topology.kubernetes.io/zone
                whenUnsatisfiable: ScheduleAnyway
                labelSelector: &nodes
                  matchLabels: {app.kubernetes.io/name: rabbitmq}
              # Two on one host would take the majority with it. A host that is drained does not count.
              - maxSkew: 1
                topologyKey: kubernetes.io/hostname
                whenUnsatisfiable: DoNotSchedule
                nodeTaintsPolicy: Honor
                labelSelector: *nodes
            initContainers:
              - name: setup-container
                securityContext: &restricted
                  allowPrivilegeEscalation: false
                  capabilities: {drop: [ALL]}
            containers:
              - name: rabbitmq
                securityContext: *restricted
---
# One at a time: two of three are the majority that every queue needs.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rabbitmq
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: rabbitmq}
