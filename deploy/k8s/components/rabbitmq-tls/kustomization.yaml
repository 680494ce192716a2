# AMQP over TLS for clients outside the cluster, with the certificate in the Secret `farm-tls`. List it
# after `rabbitmq` or `rabbitmq-operator`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - service.yaml
configMapGenerator:
  - name: rabbitmq-tls
    files: [tls.conf]
generatorOptions:
  # Pods that still run need the ConfigMap of their own version: docs/farm/gitops.md.
  annotations:
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    kustomize.toolkit.fluxcd.io/prune: disabled
patches:
  - target: {kind: StatefulSet, name: rabbitmq}
    patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: any}
      spec:
        template:
          spec:
            containers:
              - name: rabbitmq
                ports:
                  - {name: amqps, containerPort: 5671}
                volumeMounts:
                  - {name: tls, mountPath: /etc/tls, readOnly: true}
                  - {name: tls-settings, mountPath: /etc/rabbitmq/conf.d/30-tls.conf, subPath: tls.conf, readOnly: true}
            volumes:
              - name: tls
                secret: {secretName: farm-tls, defaultMode: 0440}
              - name: tls-settings
                configMap: {name: rabbitmq-tls}
  - target: {kind: RabbitmqCluster}
    patch: |-
      apiVersion: rabbitmq.com/v1beta1
      kind: RabbitmqCluster
      metadata: {name: any}
      spec:
        tls: {secretName: farm-tls}
