{{/*
Gives each value one type, in place. Every template calls this first, and values.schema.json has already refused what
has no clear meaning. Without it, the string "false" would count as true, and 1000000 would be printed as 1e+06.
*/}}
{{- define "grapevine.normalize" -}}
{{- /* Running nodes may have either spelling as their name, and would ignore a pod with the other one. */}}
{{- if and (kindIs "float64" .Values.clusterName) (contains "e+" (toString .Values.clusterName)) }}
{{- fail "clusterName is a large number; quote it or use --set-string, with the -cluster-name of any running pods" }}
{{- end }}
{{- include "grapevine.normalizeSection" .Values.AsMap }}
{{- end }}

{{/* Takes a map of the chart's own keys. Maps that are passed on to Kubernetes stay as they are. */}}
{{- define "grapevine.normalizeSection" -}}
{{- $sections := list "image" "gossip" "tls" "auth" "copies" "zones" "nsqd" "nsqlookupd" "gateway" "nsqadmin" "metrics"
  "service" "persistence" "podDisruptionBudget" "ingress" "serviceMonitor" "prometheusRule" }}
{{- $switches := list "enabled" "http" "honorLabels" }}
{{- $names := list "tag" "clusterName" "existingSecret" "storageClass" "priorityClassName" "serviceAccountName"
  "ingressClassName" "namespace" "jobLabel" }}
{{- $section := . }}
{{- range $key, $value := $section }}
  {{- if kindIs "invalid" $value }}
    {{- /* Helm removes a null only if the key has a default, which depends on --reuse-values. */}}
    {{- $_ := unset $section $key }}
  {{- else if and (has $key $sections) (kindIs "map" $value) }}
    {{- include "grapevine.normalizeSection" $value }}
  {{- else if has $key $switches }}
    {{- $_ := set $section $key (has (toString $value | lower) (list "true" "yes" "y" "on" "1")) }}
  {{- else if has $key $names }}
    {{- $isEmpty := has (kindOf $value) (list "bool" "map" "slice") }}
    {{- $_ := set $section $key (ternary "" (include "grapevine.text" $value) $isEmpty) }}
  {{- else if eq $key "extraArgs" }}
    {{- $args := list }}
    {{- range $value | default list }}
      {{- $args = append $args (include "grapevine.text" .) }}
    {{- end }}
    {{- $_ := set $section $key $args }}
  {{- else if and (kindIs "float64" $value) (eq $value (floor $value)) }}
    {{- $_ := set $section $key (int64 $value) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A scalar as text. Helm reads every number of a file or of an earlier revision as a float. */}}
{{- define "grapevine.text" -}}
{{- if not (kindIs "float64" .) }}
{{- . }}
{{- else if ge . 9007199254740992.0 }}
{{- fail (printf "the number %v has lost digits; quote it or use --set-string" .) }}
{{- else }}
{{- toJson . }}
{{- end }}
{{- end }}
