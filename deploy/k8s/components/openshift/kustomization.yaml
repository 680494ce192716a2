# OpenShift gives each pod its user and group, has its own DNS and router, and lets workers have the
# sandbox's profile only by a constraint of their own. List it after the components of RabbitMQ and S3.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
  - constraints.yaml
patches:
  - target: {kind: CronJob}
    patch: |-
      apiVersion: batch/v1
      kind: CronJob
      metadata:
        name: any
        annotations:
          checkov.io/skip40: CKV_K8S_40=OpenShift gives the pod a high user id.
      spec:
        jobTemplate:
          spec:
            template:
              spec:
                securityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
  - target: {kind: Deployment|StatefulSet}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: any
        annotations:
          checkov.io/skip40: CKV_K8S_40=OpenShift gives the pod a high user id.
  - target: {kind: Deployment|StatefulSet}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          spec:
            securityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=worker}
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: any}
      spec:
        template:
          metadata:
            annotations: {openshift.io/required-scc: tinymlaas-worker}
  # Only an empty context makes the operator leave out its own user.
  - target: {kind: RabbitmqCluster}
    patch: |-
      apiVersion: rabbitmq.com/v1beta1
      kind: RabbitmqCluster
      metadata: {name: any}
      spec:
        override:
          statefulSet:
            spec:
              template:
                spec:
                  securityContext: {runAsNonRoot: null, seccompProfile: null}
