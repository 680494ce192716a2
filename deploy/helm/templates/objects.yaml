{{- /* The objects of deploy/k8s/, with the patches of the chosen components and of the values. */ -}}
{{- $farm := .Files.Get "farm.json" | required "this folder is only a part of the chart: run python -m deploy.chart" | mustFromJson }}
{{- include "tinymlaas.validate" .Values }}
{{- $objects := $farm.objects }}
{{- $patches := list }}
{{- range $farm.components }}
  {{- if get $.Values.components .name }}
    {{- $objects = concat $objects .objects }}
    {{- $patches = concat $patches .patches }}
  {{- end }}
{{- end }}
{{- if get .Values.components "external-rabbitmq" }}
  {{- range $objects }}{{ if eq .metadata.name "rabbitmq-from-keda" }}{{ $objects = without $objects . }}{{ end }}{{ end }}
{{- end }}
{{- $copies := include "tinymlaas.copies" (dict "Values" .Values "farm" $farm "objects" $objects) | mustFromJson }}
{{- $objects = $copies.objects }}
{{- range $name, $_ := .Values.settings }}
  {{- if contains (printf `"name":%q` $name) (toJson $farm.objects) }}
    {{- fail (printf "settings: each pod has its own %s; set it in env of scheduler, workers or pools" $name) }}
  {{- end }}
{{- end }}
{{- $noProxy := "" }}
{{- range $patches }}{{ $noProxy = dig "patch" "data" "NO_PROXY" $noProxy . }}{{ end }}
{{- $own := include "tinymlaas.values" (dict "Values" .Values "objects" $objects "pools" $copies.pools "namespace" .Release.Namespace "noProxy" $noProxy) | fromYaml }}
{{- with $own.Error }}{{ fail . }}{{ end }}
{{- $objects = concat $objects ($own.objects | default list) }}
{{- range $objects }}
  {{- if not (has .kind $farm.clusterKinds) }}{{ $_ := set .metadata "namespace" $.Release.Namespace }}{{ end }}
{{- end }}
{{- range concat $patches $own.patches }}{{ $_ := include "tinymlaas.patch" (list $objects .) }}{{ end }}
{{- range .Values.patches }}
  {{- if not (include "tinymlaas.patch" (list $objects .)) }}{{ fail (printf "patches: no object matches %s" (toJson .target)) }}{{ end }}
{{- end }}

{{- $images := dict }}
{{- range $name, $image := $farm.images }}
  {{- with $.Values.registry }}{{ $image = printf "%s/%s" (trimSuffix "/" .) (base $image) }}{{ end }}
  {{- $_ := set $images $name (get $.Values.images (base $name) | default $image) }}
{{- end }}

{{- range $objects }}
  {{- $spec := .spec | default dict }}
  {{- $template := dig "template" dict (dig "jobTemplate" "spec" $spec $spec) }}
  {{- $pod := $template.spec | default dict }}
  {{- range concat (list $spec) ($pod.initContainers | default list) ($pod.containers | default list) }}
    {{- if hasKey $images (.image | default "") }}{{ $_ := set . "image" (get $images .image) }}{{ end }}
  {{- end }}
  {{- /* ConfigMaps keep their names, so Helm deletes none that a pod needs. This restarts their pods. */}}
  {{- range $objects }}
    {{- if and (eq .kind "ConfigMap") (regexMatch (printf `"configMap(Ref)?":\{[^}]*"name":"%s"` .metadata.name) (toJson $pod)) }}
      {{- $_ := merge $template.metadata (dict "annotations" (dict (print "checksum/" .metadata.name) (toJson .data | sha256sum))) }}
    {{- end }}
  {{- end }}
---
{{ toYaml . }}
  {{- if and (eq .kind "Deployment") (eq .metadata.name "scheduler") }}
---
    {{- include "tinymlaas.test" (list . $.Values) }}
  {{- end }}
{{- end }}
