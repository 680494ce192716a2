{{- /* Refuses values that contradict each other. values.schema.json checks each by itself. */}}
{{- define "tinymlaas.validate" }}
  {{- $on := dict }}
  {{- range $name, $chosen := .components }}{{ if $chosen }}{{ $_ := set $on $name true }}{{ end }}{{ end }}
  {{- if ne 1 (len (pick $on "rabbitmq" "rabbitmq-operator" "external-rabbitmq")) }}
    {{- fail "components: set exactly one of rabbitmq (the default), rabbitmq-operator and external-rabbitmq to true" }}
  {{- end }}
  {{- if ne 1 (len (pick $on "seaweedfs" "external-s3")) }}
    {{- fail "components: set exactly one of seaweedfs (the default) and external-s3 to true" }}
  {{- end }}
  {{- if lt 1 (len (pick $on "irsa" "eks-pod-identity" "workload-identity")) }}
    {{- fail "components: set at most one of irsa, eks-pod-identity and workload-identity to true" }}
  {{- end }}
  {{- range $name, $needed := dict "irsa" "external-s3" "eks-pod-identity" "external-s3" "workload-identity" "external-s3" "seaweedfs-tls" "seaweedfs" "node-apparmor" "apparmor" }}
    {{- if and (get $on $name) (not (get $on $needed)) }}{{ fail (printf "components: %s needs %s" $name $needed) }}{{ end }}
  {{- end }}
  {{- if eq 2 (len (pick $on "rabbitmq-tls" "external-rabbitmq")) }}
    {{- fail "components: rabbitmq-tls is for a RabbitMQ in the cluster, not for external-rabbitmq" }}
  {{- end }}
  {{- range $name, $value := dict "ingress" "host" "gateway" "host" "irsa" "roleArnPrefix" "workload-identity" "roleArnPrefix" "company-ca" "companyCa" }}
    {{- if and (get $on $name) (not (get $ $value)) }}{{ fail (printf "the component %s needs the value %s" $name $value) }}{{ end }}
  {{- end }}
  {{- if and $on.gateway (not .gateway.parentRefs) }}{{ fail "the component gateway needs the value gateway.parentRefs" }}{{ end }}
  {{- $proxy := get (.outboundProxy | default dict) "url" }}
  {{- if contains "@" $proxy }}{{ fail "outboundProxy.url: put a URL with a password into the Secret outbound-proxy, as its key url" }}{{ end }}
  {{- if and $proxy (not (get $on "outbound-proxy")) }}{{ fail "the value outboundProxy.url needs the component outbound-proxy" }}{{ end }}
  {{- if and (get $on "outbound-proxy") (not (dig "proxy" "cidrs" list .network)) }}
    {{- fail "the component outbound-proxy needs the value network.proxy.cidrs" }}
  {{- end }}
  {{- if hasKey .settings "TINYMLAAS_HTTP_PREFIX" }}{{ fail "settings: set TINYMLAAS_HTTP_PREFIX by the value pathPrefix" }}{{ end }}
  {{- if regexMatch `(?m)^\s*build_seconds\s*=` .policy }}{{ fail "policy: set build_seconds by the value buildSeconds" }}{{ end }}
  {{- if and $on.seaweedfs (ne "tinymlaas" (toString (dig "TINYMLAAS_S3_BUCKET" "tinymlaas" .settings))) }}
    {{- fail "settings: seaweedfs has only the bucket tinymlaas; another one needs the component external-s3" }}
  {{- end }}
  {{- range $name, $to := pick .network "s3" "outbound" }}
    {{- if and $to.port (ne 443 (int $to.port)) (not $to.cidrs) }}{{ fail (printf "network.%s: another port needs cidrs" $name) }}{{ end }}
  {{- end }}
  {{- if not (dig "prepare" "enabled" true .pools) }}{{ fail "pools: every farm needs prepare" }}{{ end }}
  {{- if not (dig "native" "enabled" true .pools) }}
    {{- fail "pools: every farm needs native. Remove pools.native.enabled=false, run python -m deploy.secrets with --add-pool native, and apply its Secrets" }}
  {{- end }}
  {{- range append (values .pools) .workers }}
    {{- if and $on.keda (hasKey . "replicas") }}{{ fail "with keda, workers take minReplicas and maxReplicas, not replicas" }}{{ end }}
    {{- if and (not $on.keda) (pick . "minReplicas" "maxReplicas") }}{{ fail "minReplicas and maxReplicas need the component keda" }}{{ end }}
  {{- end }}
{{- end }}
