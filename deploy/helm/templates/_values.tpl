{{- /* What the values mean, as objects and patches. A patch without its target does nothing. */}}
{{- define "tinymlaas.values" }}
{{- $v := .Values }}
{{- $prefix := $v.pathPrefix | default "" | trimSuffix "/" }}
objects:
{{- with $v.keyring }}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: keyring}, data: {keyring.json: {{ toJson . }}}}
{{- end }}
{{- with $v.companyCa }}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: company-ca}, data: {ca.crt: {{ toJson . }}}}
{{- end }}
patches:
  - target: {}
    patch: {metadata: {labels: {{ toJson $v.labels }}}}
  - target: {kind: Deployment|StatefulSet|DaemonSet}
    patch: {spec: {template: {metadata: {labels: {{ toJson $v.labels }}}}}}
{{- if get $v.components "store-gc" }}
  - target: {kind: CronJob}
    patch:
      spec:
        schedule: {{ toJson $v.storeGc.schedule }}
        jobTemplate:
          spec:
            template:
              metadata: {labels: {{ toJson $v.labels }}}
              {{- $gc := merge (dict "name" "store-gc" "args" (list "store" "gc" "--older-than" $v.storeGc.olderThan)) (pick $v.storeGc "resources") }}
              spec: {{ set (pick $v.storeGc "nodeSelector" "tolerations") "containers" (list $gc) | toJson }}
{{- end }}
{{- with $v.imagePullSecrets }}
  - target: {kind: CronJob}
    patch: {spec: {jobTemplate: {spec: {template: {spec: {imagePullSecrets: {{ toJson . }}}}}}}}
  - target: {kind: Deployment|StatefulSet|DaemonSet}
    patch: {spec: {template: {spec: {imagePullSecrets: {{ toJson . }}}}}}
  - target: {kind: RabbitmqCluster}
    patch: {spec: {imagePullSecrets: {{ toJson . }}}}
{{- end }}
{{- with $prefix }}
  - target: {kind: ConfigMap, name: farm}
    patch: {data: {TINYMLAAS_HTTP_PREFIX: {{ toJson . }}}}
{{- end }}
{{- if get $v.components "outbound-proxy" }}
{{- include "tinymlaas.ranges" (list "to-proxy" "egress" $v.network.proxy.cidrs $v.network.proxy.port) }}
  - target: {kind: ConfigMap, name: farm}
    patch:
      data:
        HTTPS_PROXY: {{ $v.outboundProxy.url | default nil | toJson }}
        NO_PROXY: {{ prepend $v.outboundProxy.noProxy .noProxy | join "," | toJson }}
{{- end }}
{{- range $name, $value := $v.settings }}
  - target: {kind: ConfigMap, name: farm}
    patch: {data: { {{ toJson $name }}: {{ kindIs "string" $value | ternary $value (toJson $value) | toJson }}}}
{{- end }}
{{- if get $v.components "workload-identity" }}
  - target: {kind: ConfigMap, name: farm}
    patch: {data: {ROLE_ARN_PREFIX: {{ toJson $v.roleArnPrefix }}}}
{{- end }}
  - target: {kind: ConfigMap, name: policy}
    patch: {data: {policy.toml: {{ printf "build_seconds = %d\n%s" (int $v.buildSeconds) $v.policy | toJson }}}}
  - target: {kind: Deployment, name: scheduler}
    patch: {spec: {template: {spec: {containers: [{name: scheduler, env: [{name: TINYMLAAS_POOLS, value: {{ join "," .pools | toJson }}}]}]}}}}
{{- with $v.apiAccess }}
  - target: {kind: ConfigMap, name: policy}
    patch: {data: {access.toml: {{ toJson . }}}}
  - target: {kind: Deployment, name: scheduler}
    patch: {spec: {template: {spec: {containers: [{name: scheduler, env: [{name: TINYMLAAS_API_ACCESS, value: /etc/tinymlaas/policy/access.toml}]}]}}}}
{{- end }}
  - target: {kind: RoleBinding, name: sandbox}
    patch:
      subjects:
      {{- range .pools }}
        - {kind: ServiceAccount, name: worker-{{ . }}}
      {{- end }}
  - target: {kind: Deployment, name: worker-.*}
    patch:
      spec:
        template:
          spec:
            terminationGracePeriodSeconds: {{ add $v.buildSeconds 180 }}
            containers:
              - {name: worker, env: [{name: TINYMLAAS_DRAIN_SECONDS, value: "{{ add $v.buildSeconds 90 }}"}]}

{{- range .objects }}
{{- $name := .metadata.name }}
{{- if and (eq .kind "ServiceAccount") (regexMatch "^(scheduler|store-gc|worker-.*|tenant-.*)$" $name) $v.components.irsa }}
  - target: {kind: ServiceAccount, name: {{ $name }}}
    patch: {metadata: {annotations: {eks.amazonaws.com/role-arn: {{ print $v.roleArnPrefix $name | toJson }}}}}
{{- else if eq .kind "ExternalSecret" }}
  - target: {kind: ExternalSecret, name: {{ $name }}}
    patch:
      spec:
        secretStoreRef: {{ toJson $v.externalSecrets.store }}
        dataFrom: [{extract: {key: {{ print $v.externalSecrets.keyPrefix $name | toJson }}}}]
{{- else if eq .kind "ScaledObject" }}
  - target: {kind: ScaledObject, name: {{ $name }}}
    patch: {spec: {triggers: {{ toJson .spec.triggers | replace "//scheduler.tinymlaas." (printf "//scheduler.%s." $.namespace) | replace `"queueName":"` (print `"queueName":"` (dig "TINYMLAAS_QUEUE_PREFIX" "" $v.settings)) }}}}
{{- else if and (eq .kind "HTTPRoute") $prefix }}
  {{- $_ := set (first .spec.rules) "matches" (list (dict "path" (dict "type" "PathPrefix" "value" $prefix))) }}
  {{- $_ := set (last .spec.rules) "matches" (list (dict "path" (dict "type" "PathPrefix" "value" (print $prefix "/v1")))) }}
  - target: {kind: HTTPRoute}
    patch: {spec: {rules: {{ toJson .spec.rules }}}}
{{- else if eq .kind "Ingress" }}
  {{- $http := (first .spec.rules).http }}
  {{- /* One rule is enough: schedulers serve no metrics or probes below their prefix. */}}
  {{- with $prefix }}{{ $http = dict "paths" (list (dict "path" . "pathType" "Prefix" "backend" (first $http.paths).backend)) }}{{ end }}
  - target: {kind: Ingress}
    patch:
      metadata: {annotations: {{ toJson $v.ingress.annotations }}}
      spec:
        ingressClassName: {{ $v.ingress.className | default nil | toJson }}
        tls: [{hosts: [{{ toJson $v.host }}]{{ with $v.ingress.tlsSecret }}, secretName: {{ toJson . }}{{ end }}}]
        rules: [{host: {{ toJson $v.host }}, http: {{ toJson $http }}}]
{{- else if eq .kind "StatefulSet" }}
  {{- $own := get $v $name }}
  {{- $claim := first .spec.volumeClaimTemplates }}
  {{- $_ := mergeOverwrite $claim.spec (pick $own "storageClassName") (dict "resources" (dict "requests" (pick $own "storage"))) }}
  - target: {kind: StatefulSet, name: {{ $name }}}
    patch:
      spec:
        volumeClaimTemplates: [{{ toJson $claim }}]
        template: {spec: {containers: [{{ set (pick $own "resources") "name" $name | toJson }}]}}
{{- end }}
{{- end }}
  - target: {kind: RabbitmqCluster}
    patch: {spec: {{ set (pick $v.rabbitmq "resources") "persistence" (omit $v.rabbitmq "resources") | toJson }}}

{{- /* Keep a number that kubectl has set, as for the other pools; 1 is the default of Kubernetes. */}}
{{- $scaled := lookup "apps/v1" "Deployment" .namespace "worker-prepare" | dig "spec" "replicas" 1 | int }}
{{- if and (ne $scaled 1) (not $v.components.keda) }}
  - target: {kind: Deployment, name: worker-prepare}
    patch: {spec: {replicas: {{ $scaled }}}}
{{- end }}
{{- include "tinymlaas.workload" (list "scheduler" "scheduler" $v.scheduler) }}
{{- include "tinymlaas.workload" (list "worker-.*" "worker" $v.workers) }}
{{- range $pool, $own := $v.pools }}{{ include "tinymlaas.workload" (list (print "worker-" $pool) "worker" $own) }}{{ end }}
{{- range $pool, $own := $v.pools }}
{{- with $own.image }}
  - target: {kind: Deployment, name: worker-{{ $pool }}}
    patch:
      spec:
        template:
          spec:
            containers: [{name: worker, image: {{ toJson . }}}]
            initContainers: [{name: key, image: {{ toJson . }}}, {name: signer, image: {{ toJson . }}}]
{{- end }}
{{- end }}
{{- range $tenant, $own := $v.devices }}
{{- include "tinymlaas.workload" (list (print "devices-" $tenant) "devices" $own) }}
{{- $service := $own.service | default dict }}
  - target: {kind: ServiceAccount, name: tenant-{{ $tenant }}}
    patch: {metadata: {annotations: {{ $own.serviceAccountAnnotations | default dict | toJson }}}}
  - target: {kind: Service, name: devices-{{ $tenant }}}
    patch:
      metadata: {annotations: {{ $service.annotations | default dict | toJson }}}
      spec: {{ set (omit $service "port" "annotations") "ports" (list (set (pick $service "port") "name" "coaps")) | toJson }}
{{- end }}
{{- if eq 1 (int $v.scheduler.replicas) }}
  # Otherwise its node could never be drained.
  - target: {kind: PodDisruptionBudget, name: scheduler}
    patch: {spec: {minAvailable: 0}}
  - target: {kind: PodDisruptionBudget, name: worker-prepare}
    patch: {spec: {maxUnavailable: 100%}}
{{- end }}

  - target: {kind: HTTPRoute}
    patch: {spec: {hostnames: [{{ toJson $v.host }}], parentRefs: {{ toJson $v.gateway.parentRefs }}}}
{{- with $v.proxyNamespace }}
  - target: {kind: NetworkPolicy, name: status-page|gateway}
    patch:
      spec:
        ingress:
          - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ toJson . }}}}}]
            ports: [{port: http, protocol: TCP}]
{{- end }}
  - target: {kind: Service, name: (rabbitmq|seaweedfs)-tls}
    patch: {spec: {loadBalancerSourceRanges: {{ toJson $v.network.clients }}}}
{{- include "tinymlaas.ranges" (list "rabbitmq-tls" "ingress" $v.network.clients 5671) }}
{{- include "tinymlaas.ranges" (list "seaweedfs-tls" "ingress" $v.network.clients 8443) }}
{{- if get $v.components "external-rabbitmq" }}
{{- include "tinymlaas.ranges" (list "to-rabbitmq" "egress" $v.network.rabbitmq.cidrs $v.network.rabbitmq.port) }}
{{- end }}
{{- with $v.network.s3.cidrs }}{{ include "tinymlaas.ranges" (list "to-s3" "egress" . $v.network.s3.port) }}{{ end }}
{{- with dig "outbound" "cidrs" list $v.network }}{{ include "tinymlaas.ranges" (list "outbound" "egress" . $v.network.outbound.port) }}{{ end }}
{{- with dig "apiServer" "cidrs" list $v.network }}{{ include "tinymlaas.ranges" (list "to-api-server" "egress" . (dig "apiServer" "port" 443 $v.network)) }}{{ end }}

  - target: {name: tinymlaas-(seccomp|apparmor)}
    patch: {metadata: {namespace: {{ toJson $v.nodes.namespace }}}}
  - target: {kind: DaemonSet, name: tinymlaas-seccomp}
    patch: {spec: {template: {spec: {volumes: [{name: node, hostPath: {path: {{ print $v.nodes.kubeletRoot "/seccomp/profiles" | clean | toJson }}}}]}}}}
{{- end }}

{{- /* (list DEPLOYMENTS CONTAINER VALUES) */}}
{{- define "tinymlaas.workload" }}
{{- $own := last . }}
{{- $pod := pick $own "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" }}
  - target: {kind: Deployment, name: {{ first . }}}
    patch:
      spec:
        {{- if hasKey $own "replicas" }}
        replicas: {{ int $own.replicas }}
        {{- end }}
        template:
          metadata:
            labels: {{ $own.podLabels | default dict | toJson }}
            annotations: {{ $own.podAnnotations | default dict | toJson }}
          spec: {{ set $pod "containers" (list (set (pick $own "env" "resources") "name" (index . 1))) | toJson }}
  - target: {kind: ServiceAccount, name: {{ first . }}}
    patch: {metadata: {annotations: {{ $own.serviceAccountAnnotations | default dict | toJson }}}}
{{- range $bound, $count := pick $own "minReplicas" "maxReplicas" }}
  - target: {kind: ScaledObject, name: {{ first $ }}}
    patch: {spec: { {{ trimSuffix "s" $bound }}Count: {{ int $count }}}}
{{- end }}
{{- end }}

{{- /* (list POLICY DIRECTION CIDRS PORT) */}}
{{- define "tinymlaas.ranges" }}
  - target: {kind: NetworkPolicy, name: {{ first . }}}
    patch:
      spec:
        {{ index . 1 }}:
          - ports: [{port: {{ int (last .) }}, protocol: TCP}]
            {{ eq (index . 1) "egress" | ternary "to" "from" }}:
              {{- range index . 2 }}
              - ipBlock: {cidr: {{ toJson . }}}
              {{- end }}
{{- end }}
