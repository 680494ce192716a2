# An example for OpenShift, with a role for each pod in place of S3 keys.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tinymlaas
resources:
  - ../../../k8s/base
components:
  - ../../../k8s/components/store-gc
  - ../../../k8s/components/devices
  - ../../../k8s/components/rabbitmq-operator
  - ../../../k8s/components/external-s3
  - ../../../k8s/components/http-api
  - ../../../k8s/components/workload-identity
  - ../../../k8s/components/security-profiles-operator
  - ../../../k8s/components/openshift
  - ../../../k8s/overlays/production/images
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      - ROLE_ARN_PREFIX=arn:aws:iam::111122223333:role/tinymlaas-
