# Lets schedulers send webhooks and read the keys of an OIDC issuer. Add your own ranges to network.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
