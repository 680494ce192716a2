# HTTPS to S3, sign-in keys and traces goes through a company's proxy: docs/farm/network.md. The overlay
# sets HTTPS_PROXY in the ConfigMap `farm`, as deploy/check/variants/company does. A URL with a
# password goes into the Secret `outbound-proxy`, which takes precedence.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      # The cluster's own names, and private addresses such as that of its API server.
      - NO_PROXY=.svc,.cluster.local,10.0.0.0/8,100.64.0.0/10,172.16.0.0/12,192.168.0.0/16,fc00::/7
patches:
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=scheduler}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: scheduler
                env:
                  - name: HTTPS_PROXY
                    valueFrom: {secretKeyRef: {name: outbound-proxy, key: url, optional: true}}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=worker}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: worker
                env:
                  - name: HTTPS_PROXY
                    valueFrom: {secretKeyRef: {name: outbound-proxy, key: url, optional: true}}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=devices}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: devices
                env:
                  - name: HTTPS_PROXY
                    valueFrom: {secretKeyRef: {name: outbound-proxy, key: url, optional: true}}
  - target: {kind: CronJob, labelSelector: app.kubernetes.io/component=store-gc}
    patch: |-
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: any}
      spec:
        jobTemplate:
          spec:
            template:
              spec:
                containers:
                  - name: store-gc
                    env:
                      - name: HTTPS_PROXY
                        valueFrom: {secretKeyRef: {name: outbound-proxy, key: url, optional: true}}
