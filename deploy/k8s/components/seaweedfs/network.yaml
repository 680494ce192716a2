apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-seaweedfs
spec:
  podSelector:
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices, store-gc]}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: seaweedfs}
      ports:
        - {port: 8333, protocol: TCP}
---
# Tenants' clients in namespaces with this label upload and fetch: kubectl label namespace NAME tinymlaas.dev/clients=true
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: seaweedfs
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: seaweedfs}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices, store-gc]}
        - namespaceSelector:
            matchLabels: {tinymlaas.dev/clients: "true"}
      ports:
        - {port: s3, protocol: TCP}
    - from:
        - namespaceSelector:
            matchLabels: {tinymlaas.dev/scrapes: "true"}
      ports:
        - {port: metrics, protocol: TCP}
