# Everything inside, nothing from outside: images by digest from the registry within, no way out of
# the namespace but to the cluster's names.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tinymlaas
resources:
  - ../../base
components:
  - ../../components/rabbitmq
  - ../../components/seaweedfs
  - ../../components/http-api
  - ../../components/prometheus-operator
  - images
replicas:
  - {name: worker-native, count: 2}
  - {name: worker-tvm, count: 2}
  - {name: worker-cmsis-nn, count: 2}
patches:
  - target: {kind: Deployment|StatefulSet}
    patch: |-
      - op: add
        path: /spec/template/spec/imagePullSecrets
        value: [{name: registry}]
