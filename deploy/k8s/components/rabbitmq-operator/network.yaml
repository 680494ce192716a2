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
# Tenants' clients in namespaces with the label may publish; the operators ask the management API.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rabbitmq
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: rabbitmq}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices]}
        - namespaceSelector:
            matchLabels: {tinymlaas.dev/clients: "true"}
      ports:
        - {port: 5672, protocol: TCP}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: rabbitmq-system}
      ports:
        - {port: 15672, protocol: TCP}
        - {port: 15671, protocol: TCP}  # with rabbitmq-tls
    - from:
        - namespaceSelector:
            matchLabels: {tinymlaas.dev/scrapes: "true"}
      ports:
        - {port: 15692, protocol: TCP}
        - {port: 15691, protocol: TCP}  # with rabbitmq-tls
    - from: &nodes
        - podSelector:
            matchLabels: {app.kubernetes.io/name: rabbitmq}
      ports: &between
        - {port: 4369, protocol: TCP}
        - {port: 25672, protocol: TCP}
  egress:
    - to: *nodes
      ports: *between
    # Before RabbitMQ 4.1, nodes find one another by the Kubernetes API, whose address only the cluster knows.
    - ports:
        - {port: 443, protocol: TCP}
        - {port: 6443, protocol: TCP}
