# Written by `python -m deploy.generate` from deploy/k8s/components/apparmor.
objects: []
patches:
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
            securityContext:
              appArmorProfile:
                type: Localhost
                localhostProfile: tinymlaas-worker
