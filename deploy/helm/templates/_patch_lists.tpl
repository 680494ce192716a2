{{- /*
Prints the fields that identify an item of the list `field`; nothing if a patch replaces the list.
Kustomize's are x-kubernetes-patch-merge-key and x-kubernetes-list-map-keys of Kubernetes' OpenAPI schema.
*/}}
{{- define "tinymlaas.mergeKeys" }}
  {{- $keys := dict
      "containers" "name"
      "initContainers" "name"
      "env" "name"
      "volumes" "name"
      "volumeMounts" "mountPath"
      "ports" "name"
      "topologySpreadConstraints" "topologyKey" }}
  {{- if .rules.asKustomize }}
    {{- $keys = mergeOverwrite $keys (dict
        "ports" (eq .rules.kind "Service" | ternary "port protocol" "containerPort protocol")
        "topologySpreadConstraints" "topologyKey whenUnsatisfiable"
        "imagePullSecrets" (eq .rules.kind "ServiceAccount" | ternary "" "name")
        "secrets" "name"
        "hostAliases" "ip"
        "volumeDevices" "devicePath"
        "ownerReferences" "uid") }}
  {{- end }}
  {{- get $keys .field }}
{{- end }}

{{- /* Merges `items` into the list `field` of the map `into`. */}}
{{- define "tinymlaas.mergeList" }}
  {{- $keys := include "tinymlaas.mergeKeys" . | splitList " " | compact }}
  {{- $directive := include "tinymlaas.directive" .items }}
  {{- $items := without .items (dict "$patch" $directive) }}
  {{- $old := eq $directive "replace" | ternary list (get .into .field | default list) }}
  {{- if and $keys (or $old .rules.asKustomize) }}
    {{- include "tinymlaas.mergeItems" (dict "into" .into "field" .field "old" $old "items" $items "keys" $keys "rules" .rules) }}
  {{- else if and .rules.asKustomize (eq .field "finalizers") }}
    {{- $_ := concat $items $old | uniq | default list | set .into .field }}
  {{- else }}
    {{- $_ := set .into .field $items }}
  {{- end }}
{{- end }}

{{- /* Sets the list `field` of the map `into` to the list `old`, merged with `items` by `keys`. */}}
{{- define "tinymlaas.mergeItems" }}
  {{- $kept := .old }}
  {{- $added := list }}
  {{- $patched := list }}
  {{- range $item := .items }}
    {{- if not (kindIs "map" $item) }}{{ fail (printf "patches: an item of %s must be a map, not %s" $.field (toJson $item)) }}{{ end }}
    {{- $present := concat $kept $added }}
    {{- $position := include "tinymlaas.findItem" (dict "list" $present "item" $item "keys" $.keys "field" $.field) }}
    {{- $match := dict }}
    {{- if $position }}
      {{- $match = index $present (atoi $position) }}
    {{- else if and $.rules.asKustomize (not (hasKey $item (first $.keys))) (not (hasKey $item "$patch")) }}
      {{- fail (printf "patches: the item %s of %s needs the field %s" (toJson $item) $.field (first $.keys)) }}
    {{- else }}
      {{- $added = append $added $match }}
    {{- end }}
    {{- include "tinymlaas.mergeMap" (dict "into" $match "patch" $item "rules" $.rules) }}
    {{- $patched = append $patched $match }}
  {{- end }}

  {{- $merged := concat $kept $added | compact }}
  {{- if .rules.asKustomize }}
    {{- /* Kustomize puts the patch's items first; in a list that uses two keys, only the new ones. */}}
    {{- $first := $patched }}
    {{- range $key := rest .keys }}
      {{- range concat $merged $.items }}{{ if hasKey . $key }}{{ $first = $added }}{{ end }}{{ end }}
    {{- end }}
    {{- $reordered := concat $first $kept | compact | uniq }}
    {{- if not (include "tinymlaas.breaksOrder" (dict "field" .field "old" (compact $kept) "new" $reordered)) }}
      {{- $merged = $reordered }}
    {{- end }}
  {{- end }}
  {{- $_ := set .into .field $merged }}
{{- end }}

{{- /* Prints the position in `list` of the item that the patch's `item` means, if there is one. */}}
{{- define "tinymlaas.findItem" }}
  {{- $byKeys := "" }}
  {{- $byName := "" }}
  {{- range $position, $other := .list }}
    {{- $isSame := hasKey $.item (first $.keys) }}
    {{- range $key := $.keys }}
      {{- $value := dig $key (eq $key "protocol" | ternary "TCP" "") $other }}
      {{- if and (hasKey $.item $key) (ne (toString (get $.item $key)) (toString $value)) }}{{ $isSame = false }}{{ end }}
    {{- end }}
    {{- if $isSame }}{{ $byKeys = toString $position }}{{ end }}
    {{- if and (eq $.field "ports") $.item.name (eq (toString $.item.name) (get $other "name")) }}{{ $byName = toString $position }}{{ end }}
  {{- end }}
  {{- $byName | default $byKeys }}
{{- end }}

{{- /*
Prints something if a pod would not work with the list `field` in the order `new`.
A signer must start after the container that installs its key, and $(NAME) sees only earlier variables.
*/}}
{{- define "tinymlaas.breaksOrder" }}
  {{- if eq .field "initContainers" }}
    {{- $order := list }}
    {{- range .new }}{{ if has . $.old }}{{ $order = append $order . }}{{ end }}{{ end }}
    {{- if ne (toJson $order) (toJson .old) }}true{{ end }}
  {{- else if eq .field "env" }}
    {{- $earlierValues := "" }}
    {{- range .new }}
      {{- if contains (printf "$(%s)" .name) $earlierValues }}true{{ end }}
      {{- $earlierValues = print $earlierValues " " .value }}
    {{- end }}
  {{- end }}
{{- end }}
