# The device server of the tenant `acme`: copy the folder for each tenant, and replace that name. List
# it before the components that change pods: those of identities, company-ca, ipv6, openshift.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - devices.yaml
