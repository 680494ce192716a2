# The agent on each node. The node's metadata service stays closed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-pod-identity
spec:
  podSelector:
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [scheduler, worker, devices, store-gc]}
  policyTypes: [Egress]
  egress:
    - to:
        - ipBlock: {cidr: 169.254.170.23/32}
        - ipBlock: {cidr: "fd00:ec2::23/128"}
      ports:
        - {port: 80, protocol: TCP}
