# A whole farm on one node, RabbitMQ and S3 inside. Images are taken by tag, as they are built on the
# spot: docs/farm/kubernetes-install.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tinymlaas
resources:
  - ../../base
components:
  - ../../components/rabbitmq
  - ../../components/seaweedfs
  - ../../components/http-api
configMapGenerator:
  - name: policy
    behavior: replace
    files: [policy.toml]
  - name: farm
    behavior: merge
    literals:
      - TINYMLAAS_LOG_LEVEL=DEBUG
replicas:
  - {name: scheduler, count: 1}
patches:
  - target: {kind: Deployment|StatefulSet}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: any
        annotations:
          checkov.io/skip15: CKV_K8S_15=Images are loaded into the node, and no registry has them.
          checkov.io/skip43: CKV_K8S_43=Images that were never pushed have no digest.
  # The only node can be drained.
  - target: {kind: PodDisruptionBudget, name: worker-prepare}
    patch: |-
      - {op: replace, path: /spec/maxUnavailable, value: 100%}
  - target: {kind: PodDisruptionBudget, labelSelector: tinymlaas.dev/pool!=prepare}
    patch: |-
      $patch: delete
      apiVersion: policy/v1
      kind: PodDisruptionBudget
      metadata: {name: any}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=worker}
    path: short.yaml
images:
  - {name: tinymlaas/scheduler, newTag: dev}
  - {name: tinymlaas/worker-tvm, newTag: dev}
  - {name: tinymlaas/worker-tflm, newTag: dev}
  - {name: tinymlaas/worker-cmsis-nn, newTag: dev}
  - {name: tinymlaas/worker-prepare, newTag: dev}
  - {name: tinymlaas/worker-ethos-u, newTag: dev}
  - {name: tinymlaas/worker-iree, newTag: dev}
  - {name: tinymlaas/worker-emx, newTag: dev}
  - {name: tinymlaas/worker-fpga, newTag: dev}
  - {name: tinymlaas/devices, newTag: dev}
  # Not 4.3, which cannot open the volume of an earlier release: docs/reference/kubernetes.md.
  - {name: rabbitmq, newTag: 4.2-management}
  - {name: seaweedfs, newName: chrislusf/seaweedfs, newTag: "4.48"}
