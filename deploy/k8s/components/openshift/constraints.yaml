# As strict as restricted-v2, but for the seccomp profile and an SELinux type that may mount.
# Pod Security admits that type from Kubernetes 1.31, which is OpenShift 4.18.
apiVersion: security.openshift.io/v1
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
requiredDropCapabilities: [ALL]
runAsUser: {type: MustRunAsRange}
fsGroup: {type: MustRunAs}
supplementalGroups: {type: RunAsAny}
seLinuxContext: {type: MustRunAs, seLinuxOptions: {type: container_engine_t}}
seccompProfiles:
  - runtime/default
  - localhost/profiles/tinymlaas-worker.json
  - localhost/operator/tinymlaas-worker.json
volumes: [configMap, emptyDir, projected, secret]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sandbox
rules:
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [tinymlaas-worker]
    verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sandbox
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sandbox}
subjects:
  - {kind: ServiceAccount, name: worker-native}
  - {kind: ServiceAccount, name: worker-tvm}
  - {kind: ServiceAccount, name: worker-tflm}
  - {kind: ServiceAccount, name: worker-cmsis-nn}
  - {kind: ServiceAccount, name: worker-prepare}
