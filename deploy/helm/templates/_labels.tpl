{{- /*
(list OBJECT ROOT): adds the labels that Helm's best practices recommend, and keeps those that it has.
No selector gets them, since Kubernetes refuses to change one. Pods get those that no upgrade changes,
but not RabbitMQ's and SeaweedFS's: a label is no reason to restart either.
*/}}
{{- define "tinymlaas.label" }}
  {{- $object := first . }}
  {{- $root := last . }}
  {{- $ofRelease := dict "app.kubernetes.io/instance" $root.Release.Name "app.kubernetes.io/managed-by" $root.Release.Service }}
  {{- $ofChart := dict
      "app.kubernetes.io/name" $root.Chart.Name
      "app.kubernetes.io/version" $root.Chart.AppVersion
      "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_.") }}
  {{- $_ := merge $object.metadata (dict "labels" (merge $ofChart $ofRelease)) }}
  {{- if has $object.kind (list "Deployment" "DaemonSet" "CronJob") }}
    {{- $template := (dig "jobTemplate" "spec" $object.spec $object.spec).template }}
    {{- $_ := merge $template (dict "metadata" (dict "labels" $ofRelease)) }}
  {{- end }}
{{- end }}
