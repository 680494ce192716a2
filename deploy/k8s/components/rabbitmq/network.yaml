apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-rabbitmq
spec:
  podSelector:
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices]}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: rabbitmq}
      ports:
        - {port: 5672, protocol: TCP}
---
# Tenants' clients in namespaces with this label may publish: kubectl label namespace NAME tinymlaas.dev/clients=true
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rabbitmq
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: rabbitmq}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices]}
        - namespaceSelector:
            matchLabels: {tinymlaas.dev/clients: "true"}
      ports:
        - {port: amqp, protocol: TCP}
    - from:
        - namespaceSelector:
            matchLabels: {tinymlaas.dev/scrapes: "true"}
      ports:
        - {port: metrics, protocol: TCP}
