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
      {{- if not (or $own.image (hasKey $.farm.images $image)) }}
        {{- fail (printf "pools: no image is known for %s; check its spelling, or set pools.%s.image" $pool $pool) }}
      {{- end }}
      {{- /* A copy of tflm, whose name is nowhere else in its objects. RabbitMQ's users come with the Secrets. */}}
      {{- range $.objects }}
        {{- if and (has .metadata.name (list "worker-tflm" "signing-key-tflm")) (not (hasPrefix "rabbitmq.com/" .apiVersion)) }}
          {{- $copy := toJson . | replace "tflm" $pool | replace (printf `"image":"tinymlaas/worker-%s"` $pool) (printf `"image":%q` $image) }}
          {{- $objects = append $objects (mustFromJson $copy) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- range $tenant, $own := .Values.devices }}
    {{- if dig "enabled" true $own }}
      {{- $objects = concat $objects (toJson $.farm.devices | replace "acme" $tenant | mustFromJson) }}
    {{- end }}
  {{- end }}
  {{- dict "objects" $objects "pools" $pools | toJson }}
{{- end }}
