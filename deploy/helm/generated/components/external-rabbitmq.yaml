# Written by `python -m deploy.generate` from deploy/k8s/components/external-rabbitmq.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: to-rabbitmq
  spec:
    podSelector:
      matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values:
        - scheduler
        - worker
        - devices
    policyTypes:
    - Egress
    egress:
    - to:
      - ipBlock:
          cidr: 10.0.0.0/8
      ports:
      - port: 5671
        protocol: TCP
patches: []
