# An example for a company's network: below a path of a shared host, and with a proxy for the way out.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tinymlaas
resources:
  - ../../../k8s/base
components:
  - ../../../k8s/components/rabbitmq-operator
  - ../../../k8s/components/external-s3
  - ../../../k8s/components/http-api
  - ../../../k8s/components/ingress
  - ../../../k8s/components/gateway
  - ../../../k8s/components/path-prefix
  - ../../../k8s/components/outbound-proxy
  - ../../../k8s/overlays/production/images
configMapGenerator:
  - name: farm
    behavior: merge
    literals: ["HTTPS_PROXY=http://proxy.example.com:3128"]
