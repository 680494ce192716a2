# An example for EKS: Pod Identity, External Secrets, a Gateway, and a namespace that others create.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tinymlaas
resources:
  - ../../../k8s/base/namespaced
components:
  - ../../../k8s/components/store-gc
  - ../../../k8s/components/devices
  - ../../../k8s/components/outbound
  - ../../../k8s/components/rabbitmq-operator
  - ../../../k8s/components/rabbitmq-tls
  - ../../../k8s/components/external-s3
  - ../../../k8s/components/eks-pod-identity
  - ../../../k8s/components/external-secrets
  - ../../../k8s/components/http-api
  - ../../../k8s/components/gateway
  - ../../../k8s/components/arm64
  - ../../../k8s/components/ipv6
  - ../../../k8s/overlays/production/images
patches:
  - target: {kind: HTTPRoute}
    patch: |-
      - {op: replace, path: /spec/hostnames, value: [compile.example.com]}
      - {op: replace, path: /spec/parentRefs, value: [{name: internal, namespace: network, sectionName: https}]}
