# For clusters whose pods have IPv6 as their first or only address. List it after the components of
# RabbitMQ and S3.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      - "TINYMLAAS_HTTP_HOST=::"
patches:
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
                  - {name: TINYMLAAS_DEVICES_HOST, value: "::"}
  # Erlang looks for its own node by IPv4, and RabbitMQ would serve its metrics only there.
  - target: {kind: StatefulSet, name: rabbitmq}
    patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: any}
      spec:
        template:
          spec:
            hostAliases: [{ip: 127.0.0.1, hostnames: [rabbitmq-0]}]
            containers:
              - name: rabbitmq
                env:
                  - name: RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS
                    value: '-rabbitmq_prometheus tcp_config [{ip,"::"},{port,15692}]'
  # The settings for Erlang are those of the Cluster Operator's example `ipv6`.
  - target: {kind: RabbitmqCluster}
    patch: |-
      apiVersion: rabbitmq.com/v1beta1
      kind: RabbitmqCluster
      metadata: {name: any}
      spec:
        rabbitmq:
          erlangInetConfig: "{inet6, true}.\n"
          envConfig: |
            RABBITMQ_CTL_ERL_ARGS="-proto_dist inet6_tcp"
            SERVER_ADDITIONAL_ERL_ARGS="-proto_dist inet6_tcp -kernel inetrc '/etc/rabbitmq/erl_inetrc'"
          advancedConfig: |
            [{rabbitmq_management, [{tcp_config, [{ip, "::"}, {port, 15672}]}]},
             {rabbitmq_prometheus, [{tcp_config, [{ip, "::"}, {port, 15692}]}]}].
  # Global IPv6 addresses as well. If your cluster has such, add its range as `except`.
  - target: {kind: NetworkPolicy, name: to-s3|outbound}
    patch: |-
      apiVersion: networking.k8s.io/v1
      kind: NetworkPolicy
      metadata: {name: any}
      spec:
        egress:
          - to:
              - ipBlock: {cidr: "2000::/3"}
              - ipBlock:
                  cidr: 0.0.0.0/0
                  except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]
            ports:
              - {port: 443, protocol: TCP}
