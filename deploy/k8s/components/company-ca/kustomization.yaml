# Every connection trusts a company's CAs beside those of the image. The overlay makes the ConfigMap:
#   configMapGenerator:
#     - name: company-ca
#       files: [ca.crt]
# With Argo CD or Flux, copy generatorOptions from base/namespaced as well.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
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
                  - {name: TINYMLAAS_CA_FILE, value: /etc/tinymlaas/ca/ca.crt}
                volumeMounts:
                  - {name: ca, mountPath: /etc/tinymlaas/ca, readOnly: true}
            volumes:
              - name: ca
                configMap: {name: company-ca}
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
                  - {name: TINYMLAAS_CA_FILE, value: /etc/tinymlaas/ca/ca.crt}
                volumeMounts:
                  - {name: ca, mountPath: /etc/tinymlaas/ca, readOnly: true}
            volumes:
              - name: ca
                configMap: {name: company-ca}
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
                      - {name: TINYMLAAS_CA_FILE, value: /etc/tinymlaas/ca/ca.crt}
                    volumeMounts:
                      - {name: ca, mountPath: /etc/tinymlaas/ca, readOnly: true}
                volumes:
                  - name: ca
                    configMap: {name: company-ca}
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
                  - {name: TINYMLAAS_CA_FILE, value: /etc/tinymlaas/ca/ca.crt}
                volumeMounts:
                  - {name: ca, mountPath: /etc/tinymlaas/ca, readOnly: true}
            volumes:
              - name: ca
                configMap: {name: company-ca}
