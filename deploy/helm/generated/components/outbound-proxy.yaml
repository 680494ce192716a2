# Written by `python -m deploy.generate` from deploy/k8s/components/outbound-proxy.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: to-proxy
  spec:
    podSelector:
      matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values:
        - scheduler
        - worker
        - devices
        - store-gc
    policyTypes:
    - Egress
    egress:
    - to:
      - ipBlock:
          cidr: 10.0.0.0/8
      ports:
      - port: 3128
        protocol: TCP
patches:
- target:
    kind: ConfigMap
    name: farm
  patch:
    data:
      NO_PROXY: .svc,.cluster.local,10.0.0.0/8,100.64.0.0/10,172.16.0.0/12,192.168.0.0/16,fc00::/7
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
            - name: HTTPS_PROXY
              valueFrom:
                secretKeyRef:
                  name: outbound-proxy
                  key: url
                  optional: true
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=worker
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: worker
            env:
            - name: HTTPS_PROXY
              valueFrom:
                secretKeyRef:
                  name: outbound-proxy
                  key: url
                  optional: true
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=devices
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: devices
            env:
            - name: HTTPS_PROXY
              valueFrom:
                secretKeyRef:
                  name: outbound-proxy
                  key: url
                  optional: true
- target:
    kind: CronJob
    labelSelector: app.kubernetes.io/component=store-gc
  patch:
    metadata: {}
    spec:
      jobTemplate:
        spec:
          template:
            spec:
              containers:
              - name: store-gc
                env:
                - name: HTTPS_PROXY
                  valueFrom:
                    secretKeyRef:
                      name: outbound-proxy
                      key: url
                      optional: true
