# A namespace has one farm, and its objects have the same names as with kustomize.
# The chart creates neither the Namespace nor Secrets: docs/farm/kubernetes-install.md.

# The components of docs/reference/kubernetes.md.
components:
  priorities: true
  # One of these three, and one of the next two.
  rabbitmq: true
  rabbitmq-operator: false
  external-rabbitmq: false
  seaweedfs: true
  external-s3: false
  # Workers need the seccomp profile: by one of these two, or in the node's image.
  node-seccomp: false
  security-profiles-operator: false
  # Nodes with AppArmor need the first, and the profile: by the second, or in the node's image.
  apparmor: false
  node-apparmor: false
  http-api: true
  outbound: false
  outbound-proxy: false
  service-accounts: false
  store-gc: false
  ingress: false
  gateway: false
  rabbitmq-tls: false
  seaweedfs-tls: false
  irsa: false
  eks-pod-identity: false
  workload-identity: false
  external-secrets: false
  company-ca: false
  keda: false
  prometheus-operator: false
  otlp: false
  arm64: false
  ipv6: false
  openshift: false

# Other images than the release's, such as scheduler: registry.example.com/scheduler@sha256:…
# docs/reference/containers.md lists ours; the others are rabbitmq and seaweedfs.
images: {}
# A mirror, which has each image as REGISTRY/NAME with the same digest.
registry: ""
# The tag of all our images, in the place of the release's digests, or of a clone's `dev`.
tag: ""
imagePullSecrets: []  # [{name: registry}]

# Variables of schedulers and workers, such as TINYMLAAS_S3_BUCKET: docs/reference/environment.md.
# Those that each pod has for itself, such as TINYMLAAS_JOB_MEMORY, go into `env` below.
settings: {}
# The time limit of a task. A worker's drain and its pod's grace period follow from it.
buildSeconds: 1500
# The rest of the scheduler's policy.toml: docs/farm/tenants.md.
policy: ""
# The HTTP API's scoped tokens and OIDC issuers, as TOML: docs/farm/sign-in.md.
apiAccess: ""
# The content of keyring.json, if the ConfigMap `keyring` is not applied with the Secrets.
keyring: ""
# For company-ca: the CAs to trust beside the image's, as PEM.
companyCa: ""
# For outbound-proxy, which also needs network.proxy. A URL with a password goes into a Secret: docs/farm/network.md.
outboundProxy:
  url: ""  # http://proxy.example.com:3128
  noProxy: []  # besides the cluster's names and private addresses: [.example.com, 34.118.224.0/20]

# Each takes replicas, env, resources, nodeSelector, tolerations, affinity, topologySpreadConstraints,
# priorityClassName, podLabels, podAnnotations and serviceAccountAnnotations.
scheduler: {}
# With keda, workers take minReplicas and maxReplicas in place of replicas.
workers: {}
# One pool's own values. native and prepare always run; tvm, tflm and cmsis-nn unless they have `enabled: false`.
# Naming another pool adds it; any but ethos-u, gpu, fpga, iree and emx needs its `image`.
# For xmos and nncase, build that with deploy/images/vendors.Dockerfile.
pools: {}  # {tvm: {replicas: 4}, ethos-u: {}, mine: {image: registry.example.com/mine@sha256:…}}
# A device server for each tenant named here. It takes the values of `scheduler`, and `service` with
# type, port, annotations, loadBalancerClass and loadBalancerSourceRanges.
devices: {}  # {acme: {service: {annotations: {example.com/static-ip: devices}}}}
# For store-gc. It also takes resources, nodeSelector and tolerations.
storeGc:
  schedule: "17 3 * * *"
  olderThan: 30d
# For `helm test`: the tenant of its jobs, and how long it waits. Helm's own --timeout (5m) must be longer.
test:
  tenant: doctor
  timeout: 4m
# These take resources, storage and storageClassName. Kubernetes does not change the last two later.
rabbitmq: {}
seaweedfs: {}

# For ingress and gateway.
host: ""
pathPrefix: ""  # /tinymlaas
# Where the pods of the ingress controller or the Gateway run. Empty: in namespaces labelled tinymlaas.dev/ingress=true.
proxyNamespace: ""
ingress:
  className: ""  # empty: the cluster's default
  tlsSecret: status-page-tls
  annotations: {}
gateway:
  parentRefs: []  # [{name: internal, namespace: network, sectionName: https}]

network:
  # Who may connect to rabbitmq-tls and seaweedfs-tls.
  clients: [10.0.0.0/8]
  rabbitmq: {cidrs: [10.0.0.0/8], port: 5671}  # for external-rabbitmq
  s3: {cidrs: [], port: 443}  # for external-s3, with its STS; empty: public addresses, port 443
  outbound: {cidrs: [], port: 443}  # for outbound; empty: public addresses, port 443
  proxy: {cidrs: [], port: 3128}  # for outbound-proxy
  apiServer: {cidrs: [], port: 443}  # for service-accounts; empty: any IPv4 address, ports 443 and 6443

# For irsa and workload-identity: a role is this and the name of its ServiceAccount.
roleArnPrefix: ""  # arn:aws:iam::111122223333:role/tinymlaas-
externalSecrets:
  store: {kind: SecretStore, name: tinymlaas}
  keyPrefix: tinymlaas/

# For node-seccomp and node-apparmor. The namespace must allow hostPath.
nodes:
  namespace: kube-system
  kubeletRoot: /var/lib/kubelet

# On all objects and pods.
labels: {}
# Everything else, as strategic merge patches: README.md. `kind` and `name` are regular expressions.
#   - target: {kind: Service, name: rabbitmq-tls}
#     patch: {metadata: {annotations: {example.com/internal: "true"}}}
patches: []
