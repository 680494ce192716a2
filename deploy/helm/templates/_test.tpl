{{- /*
(list SCHEDULER VALUES): the pod of `helm test`, which sends one small job through every pool.
It is a copy of a scheduler's pod, so it has the same credentials, certificates and placement.
Its label `component` gives it the schedulers' NetworkPolicies; its `name` keeps it out of their Service.
*/}}
{{- define "tinymlaas.test" }}
{{- $scheduler := first . | deepCopy }}
{{- $test := get (last .) "test" | default dict }}
{{- $pod := $scheduler.spec.template }}
{{- $container := dict }}
{{- range $pod.spec.containers }}
  {{- if eq .name "scheduler" }}{{ $container = omit . "ports" "lifecycle" "startupProbe" "livenessProbe" "readinessProbe" }}{{ end }}
{{- end }}
{{- $_ := set $container "name" "doctor" }}
{{- $_ := set $container "command" (list "python" "-m" "tinymlaas") }}
{{- $_ := set $container "args" (list "doctor" "--farm-only" "--tenant" (dig "tenant" "doctor" $test) "--timeout" (dig "timeout" "4m" $test)) }}
{{- $_ := set $container.resources "requests" (dict "cpu" "10m" "memory" "128Mi" "ephemeral-storage" "16Mi") }}
{{- $spec := omit $pod.spec "affinity" "topologySpreadConstraints" }}
{{- with dig "affinity" "nodeAffinity" nil $pod.spec }}{{ $_ := set $spec "affinity" (dict "nodeAffinity" .) }}{{ end }}
{{- $_ := set $spec "containers" (list $container) }}
{{- $_ := set $spec "restartPolicy" "Never" }}
{{- $_ := set $spec "terminationGracePeriodSeconds" 1 }}
apiVersion: v1
kind: Pod
metadata:
  name: doctor
  namespace: {{ toJson $scheduler.metadata.namespace }}
  labels: {{ merge (dict "app.kubernetes.io/name" "doctor") $pod.metadata.labels (pick $scheduler.metadata.labels "app.kubernetes.io/version" "helm.sh/chart") | toJson }}
  annotations: {{ set ($pod.metadata.annotations | default dict) "helm.sh/hook" "test" | toJson }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
