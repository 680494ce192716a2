# Written by `python -m deploy.generate` from deploy/k8s/components/ipv6.
objects: []
patches:
- target:
    kind: ConfigMap
    name: farm
  patch:
    data:
      TINYMLAAS_HTTP_HOST: '::'
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=devices
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: devices
            env:
            - name: TINYMLAAS_DEVICES_HOST
              value: '::'
- target:
    kind: StatefulSet
    name: rabbitmq
  patch:
    metadata: {}
    spec:
      template:
        spec:
          hostAliases:
          - ip: 127.0.0.1
            hostnames:
            - rabbitmq-0
          containers:
          - name: rabbitmq
            env:
            - name: RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS
              value: -rabbitmq_prometheus tcp_config [{ip,"::"},{port,15692}]
- target:
    kind: RabbitmqCluster
  patch:
    metadata: {}
    spec:
      rabbitmq:
        erlangInetConfig: |
          {inet6, true}.
        envConfig: |
          RABBITMQ_CTL_ERL_ARGS="-proto_dist inet6_tcp"
          SERVER_ADDITIONAL_ERL_ARGS="-proto_dist inet6_tcp -kernel inetrc '/etc/rabbitmq/erl_inetrc'"
        advancedConfig: |-
          [{rabbitmq_management, [{tcp_config, [{ip, "::"}, {port, 15672}]}]},
           {rabbitmq_prometheus, [{tcp_config, [{ip, "::"}, {port, 15692}]}]}].
- target:
    kind: NetworkPolicy
    name: to-s3|outbound
  patch:
    metadata: {}
    spec:
      egress:
      - to:
        - ipBlock:
            cidr: 2000::/3
        - ipBlock:
            cidr: 0.0.0.0/0
            except:
            - 10.0.0.0/8
            - 100.64.0.0/10
            - 169.254.0.0/16
            - 172.16.0.0/12
            - 192.168.0.0/16
        ports:
        - port: 443
          protocol: TCP
