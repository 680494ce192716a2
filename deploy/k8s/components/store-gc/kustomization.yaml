# Removes, every night, finished work that is older than 30 days and that nothing newer needs. List it
# before the components that change pods: those of identities, company-ca, arm64, openshift.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - gc.yaml
