# Written by `python -m deploy.generate` from deploy/k8s/components/external-secrets.
objects:
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: operator
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/operator
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: scheduler
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/scheduler
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: worker-native
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/worker-native
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: worker-tvm
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/worker-tvm
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: worker-tflm
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/worker-tflm
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: worker-cmsis-nn
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/worker-cmsis-nn
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: worker-prepare
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/worker-prepare
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: scaler
    labels:
      rabbitmq.com/topology-operator: 'true'
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/scaler
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: rabbitmq-definitions
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/rabbitmq-definitions
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: seaweedfs-identities
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/seaweedfs-identities
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: status-page
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/status-page
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: api-tokens
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/api-tokens
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: signing-key-native
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/signing-key-native
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: signing-key-tvm
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/signing-key-tvm
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: signing-key-tflm
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/signing-key-tflm
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: signing-key-cmsis-nn
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/signing-key-cmsis-nn
- apiVersion: external-secrets.io/v1
  kind: ExternalSecret
  metadata:
    name: signing-key-prepare
  spec:
    refreshInterval: 1h
    secretStoreRef:
      kind: SecretStore
      name: tinymlaas
    dataFrom:
    - extract:
        key: tinymlaas/signing-key-prepare
patches: []
