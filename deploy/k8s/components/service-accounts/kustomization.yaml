# Lets the cluster's own ServiceAccounts sign in to the HTTP API: docs/farm/sign-in.md. Schedulers get a
# token with which they fetch the API server's public keys. It gives them no other rights.
# Narrow network.yaml to the addresses that `kubectl get endpointslice kubernetes -n default` shows.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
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
                volumeMounts:
                  - {name: api-server, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            volumes:
              - name: api-server
                projected:
                  sources:
                    - serviceAccountToken: {path: token}
                    - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
