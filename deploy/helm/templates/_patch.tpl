{{- /*
Merges `patch` into those of `objects` that match `target`, and prints their names.
A deleted object is left as an empty map. `byName` has the same objects in a list for each name,
so that a patch for one pool does not search the objects of all.

With `asKustomize`, Kubernetes' own kinds are merged by kustomize's rules. Otherwise, and for custom
resources, fewer lists have a key and new items go last. README.md has the rules.
*/}}
{{- define "tinymlaas.patch" }}
  {{- $label := splitList "=" (.target.labelSelector | default "=") }}
  {{- $objects := .objects }}
  {{- if regexMatch "^[a-z0-9-]+$" (.target.name | default "") }}{{ $objects = get .byName .target.name | default list }}{{ end }}
  {{- range $object := compact $objects }}
    {{- $kindMatches := regexMatch (printf "^(%s)$" ($.target.kind | default ".*")) .kind }}
    {{- $nameMatches := regexMatch (printf "^(%s)$" ($.target.name | default ".*")) .metadata.name }}
    {{- if and $kindMatches $nameMatches (eq (dig "labels" (first $label) "" .metadata) (last $label)) }}
      {{- .metadata.name }}
      {{- $isBuiltIn := regexMatch `^([a-z]+/|(networking|rbac\.authorization|scheduling|node)\.k8s\.io/)?v1$` .apiVersion }}
      {{- $rules := dict "asKustomize" (and $.asKustomize $isBuiltIn) "kind" .kind }}
      {{- /* A patch that was written for kustomize has a kind and a name, which mean nothing. */}}
      {{- $identity := dict "kind" .kind "metadata" (pick .metadata "name") }}
      {{- if $rules.asKustomize }}
        {{- $identity = dict "apiVersion" .apiVersion "kind" .kind "metadata" (pick .metadata "name" "namespace") }}
      {{- end }}
      {{- include "tinymlaas.mergeMap" (dict "into" $object "patch" (toJson $.patch | mustFromJson) "rules" $rules) }}
      {{- if $object }}{{ $_ := mergeOverwrite $object $identity }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Merges the map `patch` into the map `into`. */}}
{{- define "tinymlaas.mergeMap" }}
  {{- $directive := include "tinymlaas.directive" .patch }}
  {{- if ne $directive "merge" }}
    {{- range keys .into }}{{ $_ := unset $.into . }}{{ end }}
  {{- end }}
  {{- range $field, $new := eq $directive "delete" | ternary dict (omit .patch "$patch") }}
    {{- if or (kindIs "invalid" $new) (eq (include "tinymlaas.directive" $new) "delete") }}
      {{- $_ := unset $.into $field }}
    {{- else if kindIs "map" $new }}
      {{- if not (kindIs "map" (get $.into $field)) }}{{ $_ := set $.into $field dict }}{{ end }}
      {{- include "tinymlaas.mergeMap" (dict "into" (get $.into $field) "patch" $new "rules" $.rules) }}
      {{- if and (has $field (list "labels" "annotations")) (empty (get $.into $field)) }}{{ $_ := unset $.into $field }}{{ end }}
    {{- else if kindIs "slice" $new }}
      {{- include "tinymlaas.mergeList" (dict "into" $.into "field" $field "items" $new "rules" $.rules) }}
    {{- else }}
      {{- $_ := set $.into $field $new }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Prints what `$patch` says of a value: merge, replace or delete. A list says it in an item without other fields. */}}
{{- define "tinymlaas.directive" }}
  {{- $directive := "merge" }}
  {{- if kindIs "map" . }}
    {{- $directive = dig "$patch" $directive . }}
  {{- else if kindIs "slice" . }}
    {{- range . }}
      {{- if and (kindIs "map" .) (eq (len .) 1) }}{{ $directive = dig "$patch" $directive . }}{{ end }}
    {{- end }}
  {{- end }}
  {{- if not (has $directive (list "merge" "replace" "delete")) }}
    {{- fail (printf "patches: $patch must be merge, replace or delete, not %v" $directive) }}
  {{- end }}
  {{- $directive }}
{{- end }}
