# Written by `python -m deploy.generate` from deploy/k8s/components/outbound.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: outbound
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/component: scheduler
    policyTypes:
    - Egress
    egress:
    - to:
      - ipBlock:
          cidr: 0.0.0.0/0
          except:
          - 10.0.0.0/8
          - 100.64.0.0/10
          - 169.254.0.0/16
          - 172.16.0.0/12
          - 192.168.0.0/16
      ports:
      - port: 443
        protocol: TCP
patches: []
