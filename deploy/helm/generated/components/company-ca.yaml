# Written by `python -m deploy.generate` from deploy/k8s/components/company-ca.
objects: []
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
            - name: TINYMLAAS_CA_FILE
              value: /etc/tinymlaas/ca/ca.crt
            volumeMounts:
            - name: ca
              mountPath: /etc/tinymlaas/ca
              readOnly: true
          volumes:
          - name: ca
            configMap:
              name: company-ca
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
            - name: TINYMLAAS_CA_FILE
              value: /etc/tinymlaas/ca/ca.crt
            volumeMounts:
            - name: ca
              mountPath: /etc/tinymlaas/ca
              readOnly: true
          volumes:
          - name: ca
            configMap:
              name: company-ca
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
                - name: TINYMLAAS_CA_FILE
                  value: /etc/tinymlaas/ca/ca.crt
                volumeMounts:
                - name: ca
                  mountPath: /etc/tinymlaas/ca
                  readOnly: true
              volumes:
              - name: ca
                configMap:
                  name: company-ca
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
            - name: TINYMLAAS_CA_FILE
              value: /etc/tinymlaas/ca/ca.crt
            volumeMounts:
            - name: ca
              mountPath: /etc/tinymlaas/ca
              readOnly: true
          volumes:
          - name: ca
            configMap:
              name: company-ca
