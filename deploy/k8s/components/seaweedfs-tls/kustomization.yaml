# S3 over TLS for clients outside the cluster, with the certificate in the Secret `farm-tls`. List it
# after `seaweedfs`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - service.yaml
patches:
  - target: {kind: StatefulSet, name: seaweedfs}
    patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: seaweedfs
                command: [sh, /etc/keeper/keeper.sh, weed, -s3.port.https=8443, -s3.cert.file=/etc/tls/tls.crt, -s3.key.file=/etc/tls/tls.key]
                ports:
                  - {name: https, containerPort: 8443}
                volumeMounts:
                  - {name: tls, mountPath: /etc/tls, readOnly: true}
            volumes:
              - name: tls
                secret: {secretName: farm-tls, defaultMode: 0440}
