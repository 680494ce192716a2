{{- /* Adds and removes the objects of pools and device servers. Prints all objects, and the pools' names. */}}
{{- define "tinymlaas.copies" }}
  {{- $objects := .objects }}
  {{- $pools := regexFind `"name":"TINYMLAAS_POOLS","value":"[^"]*` (toJson $objects) | splitList `"` | last | splitList "," }}
  {{- range $pool, $own := .Values.pools }}
    {{- $names := list (print "worker-" $pool) (print "signing-key-" $pool) }}
    {{- if not (dig "enabled" true $own) }}
      {{- $pools = without $pools $pool }}
      {{- $kept := list }}
      {{- range $objects }}
        {{- if not (or (has .metadata.name $names) (has (dig "spec" "userReference" "name" "" .) $names)) }}{{ $kept = append $kept . }}{{ end }}
      {{- end }}
      {{- $objects = $kept }}
    {{- else if not (has $pool $pools) }}
      {{- $pools = append $pools $pool }}
      {{- $image := eq $pool "gpu" | ternary "tvm" $pool | print "tinymlaas/worker-" }}
      {{- if not (or $own.image (hasKey $.images $image)) }}
        {{- fail (printf "pools: no image is known for %s; check its spelling, or set pools.%s.image" $pool $pool) }}
      {{- end }}
      {{- $template := $.Files.Get "generated/pool.yaml" | fromYaml }}
      {{- $added := $template.objects }}
      {{- range $component, $more := $template.byComponent }}
        {{- if get $.Values.components $component }}{{ $added = concat $added $more }}{{ end }}
      {{- end }}
      {{- $objects = toJson $added | replace "__POOL__" $pool | replace "__IMAGE__" $image | mustFromJson | concat $objects }}
    {{- end }}
  {{- end }}
  {{- range $tenant, $own := .Values.devices }}
    {{- if dig "enabled" true $own }}
      {{- /* Filled in as JSON, where a tenant called 7 or true stays a string. */}}
      {{- $template := $.Files.Get "generated/devices.yaml" | fromYaml }}
      {{- $objects = toJson $template.objects | replace "__TENANT__" $tenant | mustFromJson | concat $objects }}
    {{- end }}
  {{- end }}
  {{- dict "objects" $objects "pools" $pools | toJson }}
{{- end }}
