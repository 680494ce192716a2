# Written by `python -m deploy.generate` from deploy/k8s/components/gateway.
objects:
- apiVersion: gateway.networking.k8s.io/v1
  kind: HTTPRoute
  metadata:
    name: scheduler
  spec:
    parentRefs:
    - name: gateway
      namespace: gateway
      sectionName: https
    hostnames:
    - tinymlaas.example.com
    rules:
    - matches:
      - path:
          type: Exact
          value: /
      - path:
          type: Exact
          value: /login
      - path:
          type: Exact
          value: /logout
      - path:
          type: PathPrefix
          value: /jobs
      - path:
          type: PathPrefix
          value: /tenants
      - path:
          type: PathPrefix
          value: /fleets
      - path:
          type: PathPrefix
          value: /static
      - path:
          type: PathPrefix
          value: /app
      backendRefs:
      - name: scheduler
        port: 9100
    - matches:
      - path:
          type: PathPrefix
          value: /v1
      timeouts:
        request: 0s
      backendRefs:
      - name: scheduler
        port: 9100
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: gateway
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/component: scheduler
    policyTypes:
    - Ingress
    ingress:
    - from:
      - namespaceSelector:
          matchLabels:
            tinymlaas.dev/ingress: 'true'
      ports:
      - port: http
        protocol: TCP
patches: []
