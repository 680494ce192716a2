# EKS with IPv6: Pod Identity, External Secrets, a Gateway, and AMQP for clients outside.
devices: {acme: {}}
components:
  store-gc: true
  outbound: true
  rabbitmq: false
  rabbitmq-operator: true
  rabbitmq-tls: true
  seaweedfs: false
  external-s3: true
  eks-pod-identity: true
  external-secrets: true
  gateway: true
  arm64: true
  ipv6: true
host: compile.example.com
gateway:
  parentRefs: [{name: internal, namespace: network, sectionName: https}]
