{{- /* The objects of deploy/k8s/, with the patches of the chosen components and of the values. */ -}}
{{- include "tinymlaas.validate" .Values }}
{{- $index := .Files.Get "generated/index.yaml" | fromYaml }}
{{- $base := .Files.Get "generated/base.yaml" | fromYaml }}

{{- /* 1. The base and the chosen components. */}}
{{- $objects := $base.objects }}
{{- $patches := list }}
{{- range $name := $index.components }}
  {{- if get $.Values.components $name }}
    {{- $component := printf "generated/components/%s.yaml" $name | $.Files.Get | fromYaml }}
    {{- $objects = concat $objects $component.objects }}
    {{- $patches = concat $patches $component.patches }}
  {{- end }}
{{- end }}
{{- if get .Values.components "external-rabbitmq" }}
  {{- range $objects }}
    {{- if has (print .kind "/" .metadata.name) (list "NetworkPolicy/rabbitmq-from-keda" "PodMonitor/tinymlaas-rabbitmq") }}
      {{- $objects = without $objects . }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* 2. Pools and device servers. */}}
{{- $copies := include "tinymlaas.copies" (dict "Values" .Values "Files" .Files "images" $index.images "objects" $objects) | mustFromJson }}
{{- $objects = compact $copies.objects }}

{{- /* 3. The patches of the components, then those that the values stand for. */}}
{{- range $name, $_ := .Values.settings }}
  {{- if contains (printf `"name":%q` $name) (toJson $base.objects) }}
    {{- fail (printf "settings: each pod has its own %s; set it in env of scheduler, workers or pools" $name) }}
  {{- end }}
{{- end }}
{{- $noProxy := "" }}
{{- range $patches }}{{ $noProxy = dig "patch" "data" "NO_PROXY" $noProxy . }}{{ end }}
{{- $own := include "tinymlaas.values" (dict "Values" .Values "objects" $objects "pools" $copies.pools "namespace" .Release.Namespace "noProxy" $noProxy) | fromYaml }}
{{- with $own.Error }}{{ fail . }}{{ end }}
{{- $objects = concat $objects ($own.objects | default list) }}
{{- $byName := dict }}
{{- range $objects }}
  {{- if not (has .kind $index.clusterKinds) }}{{ $_ := set .metadata "namespace" $.Release.Namespace }}{{ end }}
  {{- include "tinymlaas.label" (list . $) }}
  {{- $_ := append (get $byName .metadata.name | default list) . | set $byName .metadata.name }}
{{- end }}
{{- range concat $patches $own.patches }}
  {{- $_ := include "tinymlaas.patch" (dict "objects" $objects "byName" $byName "target" .target "patch" .patch) }}
{{- end }}

{{- /* 4. The value `patches`. */}}
{{- range .Values.patches }}
  {{- if not (include "tinymlaas.patch" (dict "objects" $objects "byName" $byName "target" .target "patch" .patch "asKustomize" true)) }}
    {{- fail (printf "patches: no object matches %s" (toJson .target)) }}
  {{- end }}
{{- end }}
{{- $objects = compact $objects }}

{{- /* 5. Images and checksums. */}}
{{- /* A clone's names lead to no registry, unless the farm is for a kind node or already runs with them. */}}
{{- $runningPod := lookup "apps/v1" "Deployment" .Release.Namespace "worker-prepare" | dig "spec" "template" dict | toJson }}
{{- $hasLoadedImages := or (eq 1 (int .Values.scheduler.replicas)) (contains `"image":"tinymlaas/` $runningPod) }}
{{- $images := dict }}
{{- range $name, $image := $index.images }}
  {{- if and $.Values.tag (hasPrefix "tinymlaas/" $name) }}
    {{- $image = printf "%s:%s" (regexReplaceAll `(:[^/@]*)?(@.*)?$` $image "") $.Values.tag }}
  {{- end }}
  {{- if and (hasPrefix "tinymlaas/" $image) (not $hasLoadedImages) }}{{ $image = print "localhost/" $image }}{{ end }}
  {{- with $.Values.registry }}{{ $image = printf "%s/%s" (trimSuffix "/" .) (base $image) }}{{ end }}
  {{- $_ := set $images $name (get $.Values.images (base $name) | default $image) }}
{{- end }}
{{- $configMaps := list }}
{{- range $objects }}{{ if eq .kind "ConfigMap" }}{{ $configMaps = append $configMaps . }}{{ end }}{{ end }}

{{- range $objects }}
  {{- $spec := .spec | default dict }}
  {{- $template := dig "template" dict (dig "jobTemplate" "spec" $spec $spec) }}
  {{- $pod := $template.spec | default dict }}
  {{- range concat (list $spec) ($pod.initContainers | default list) ($pod.containers | default list) }}
    {{- if hasKey $images (.image | default "") }}{{ $_ := set . "image" (get $images .image) }}{{ end }}
    {{- /* On Docker Hub, this name is a stranger's. Such an image must have been loaded into the node. */}}
    {{- if regexMatch `^((index\.)?docker\.io/|localhost/)?tinymlaas/` (.image | default "") }}
      {{- $_ := merge . (dict "imagePullPolicy" "Never") }}
    {{- end }}
  {{- end }}
  {{- /* ConfigMaps keep their names, so Helm deletes none that a pod needs. This restarts their pods. */}}
  {{- $podText := toJson $pod }}
  {{- range $configMaps }}
    {{- if regexMatch (printf `"configMap(Ref)?":\{[^}]*"name":"%s"` .metadata.name) $podText }}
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
