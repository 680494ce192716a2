# Written by `python -m deploy.generate` from deploy/k8s/components/openshift.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: openshift-dns
  spec:
    podSelector: {}
    policyTypes:
    - Egress
    egress:
    - to:
      - namespaceSelector:
          matchLabels:
            kubernetes.io/metadata.name: openshift-dns
      ports:
      - port: 5353
        protocol: TCP
      - port: 5353
        protocol: UDP
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: openshift-router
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
            policy-group.network.openshift.io/ingress: ''
      ports:
      - port: http
        protocol: TCP
- apiVersion: security.openshift.io/v1
  kind: SecurityContextConstraints
  metadata:
    name: tinymlaas-worker
  allowHostDirVolumePlugin: false
  allowHostIPC: false
  allowHostNetwork: false
  allowHostPID: false
  allowHostPorts: false
  allowPrivilegeEscalation: false
  allowPrivilegedContainer: false
  readOnlyRootFilesystem: true
  priority: 0
  allowedCapabilities: []
  defaultAddCapabilities: []
  requiredDropCapabilities:
  - ALL
  runAsUser:
    type: MustRunAsRange
  fsGroup:
    type: MustRunAs
  supplementalGroups:
    type: RunAsAny
  seLinuxContext:
    type: MustRunAs
    seLinuxOptions:
      type: container_engine_t
  seccompProfiles:
  - runtime/default
  - localhost/profiles/tinymlaas-worker.json
  - localhost/operator/tinymlaas-worker.json
  volumes:
  - configMap
  - emptyDir
  - projected
  - secret
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata:
    name: sandbox
  rules:
  - apiGroups:
    - security.openshift.io
    resources:
    - securitycontextconstraints
    resourceNames:
    - tinymlaas-worker
    verbs:
    - use
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata:
    name: sandbox
  roleRef:
    apiGroup: rbac.authorization.k8s.io
    kind: Role
    name: sandbox
  subjects:
  - kind: ServiceAccount
    name: worker-native
  - kind: ServiceAccount
    name: worker-tvm
  - kind: ServiceAccount
    name: worker-tflm
  - kind: ServiceAccount
    name: worker-cmsis-nn
  - kind: ServiceAccount
    name: worker-prepare
patches:
- target:
    kind: CronJob
  patch:
    metadata:
      annotations:
        checkov.io/skip40: CKV_K8S_40=OpenShift gives the pod a high user id.
    spec:
      jobTemplate:
        spec:
          template:
            spec:
              securityContext:
                runAsUser: null
                runAsGroup: null
                fsGroup: null
- target:
    kind: Deployment|StatefulSet
  patch:
    metadata:
      annotations:
        checkov.io/skip40: CKV_K8S_40=OpenShift gives the pod a high user id.
- target:
    kind: Deployment|StatefulSet
  patch:
    metadata: {}
    spec:
      template:
        spec:
          securityContext:
            runAsUser: null
            runAsGroup: null
            fsGroup: null
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=worker
  patch:
    metadata: {}
    spec:
      template:
        metadata:
          annotations:
            openshift.io/required-scc: tinymlaas-worker
- target:
    kind: RabbitmqCluster
  patch:
    metadata: {}
    spec:
      override:
        statefulSet:
          spec:
            template:
              spec:
                securityContext:
                  runAsNonRoot: null
                  seccompProfile: null
