# Put the proxy's own address and port here.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-proxy
spec:
  podSelector:
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices, store-gc]}
  policyTypes: [Egress]
  egress:
    - to:
        - ipBlock: {cidr: 10.0.0.0/8}
      ports:
        - {port: 3128, protocol: TCP}
