# For the Prometheus Operator: what is scraped, and the rules of deploy/prometheus/rules/, which
# `python -m deploy.generate` writes into rules.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - pods.yaml
  - broker.yaml
  - store.yaml
  - rules.yaml
