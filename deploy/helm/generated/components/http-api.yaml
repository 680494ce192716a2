# Written by `python -m deploy.generate` from deploy/k8s/components/http-api.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: http-api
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
            tinymlaas.dev/clients: 'true'
      ports:
      - port: http
        protocol: TCP
patches:
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=scheduler
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: scheduler
            env:
            - name: TINYMLAAS_API_TOKENS
              valueFrom:
                secretKeyRef:
                  name: api-tokens
                  key: tokens
                  optional: true
            resources:
              limits:
                memory: 1792Mi
