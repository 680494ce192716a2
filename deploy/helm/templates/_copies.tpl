{{- /*
Adds and removes the objects of pools and device servers. Prints all objects, and the pools' names, as JSON.
Each object is printed as soon as it is known, because appending to a list copies the list.
*/}}
{{- define "tinymlaas.copies" }}
  {{- $pools := regexFind `"name":"TINYMLAAS_POOLS","value":"[^"]*` (toJson .objects) | splitList `"` | last | splitList "," }}
  {{- $removedNames := dict }}
  {{- $addedPools := dict }}
  {{- range $pool, $own := .Values.pools }}
    {{- if not (dig "enabled" true $own) }}
      {{- $pools = without $pools $pool }}
      {{- $_ := merge $removedNames (dict (print "worker-" $pool) true (print "signing-key-" $pool) true) }}
    {{- else if not (has $pool $pools) }}
      {{- $image := eq $pool "gpu" | ternary "tvm" $pool | print "tinymlaas/worker-" }}
      {{- if not (or $own.image (hasKey $.images $image)) }}
        {{- fail (printf "pools: no image is known for %s; check its spelling, or set pools.%s.image" $pool $pool) }}
      {{- end }}
      {{- $_ := set $addedPools $pool $image }}
    {{- end }}
  {{- end }}

  {{- $template := .Files.Get "generated/pool.yaml" | fromYaml }}
  {{- $poolObjects := $template.objects }}
  {{- range $component, $more := $template.byComponent }}
    {{- if get $.Values.components $component }}{{ $poolObjects = concat $poolObjects $more }}{{ end }}
  {{- end }}
  {{- $deviceObjects := (.Files.Get "generated/devices.yaml" | fromYaml).objects -}}

{"pools": {{ concat $pools (keys $addedPools | sortAlpha) | toJson }}, "objects": [
  {{- range .objects }}
    {{- if not (or (hasKey $removedNames .metadata.name) (hasKey $removedNames (dig "spec" "userReference" "name" "" .))) }}{{ toJson . }},{{ end }}
  {{- end }}
  {{- range $pool, $image := $addedPools }}
    {{- range $poolObjects }}{{ toJson . | replace "__POOL__" $pool | replace "__IMAGE__" $image }},{{ end }}
  {{- end }}
  {{- range $tenant, $own := .Values.devices }}
    {{- if dig "enabled" true $own }}
      {{- /* Filled in as JSON, where a tenant called 7 or true stays a string. */}}
      {{- range $deviceObjects }}{{ toJson . | replace "__TENANT__" $tenant }},{{ end }}
    {{- end }}
  {{- end -}}
null]}
{{- end }}
