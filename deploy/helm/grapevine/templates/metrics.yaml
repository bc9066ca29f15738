{{- include "grapevine.normalize" . }}
{{- $name := include "grapevine.name" (list . "nsqd") }}
{{- $labels := include "grapevine.labels" (list . "metrics") | fromYaml }}
{{- $security := include "grapevine.security" . | fromYaml }}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
{{- $scheme := .scheme | default (ternary "https" "http" (ne $security.tlsSecret "")) | lower }}
{{- if and (eq $scheme "https") (not $security.mayHaveTLS) }}
{{- fail "metrics.serviceMonitor.scheme is https, but the nodes have no TLS; set tls.existingSecret" }}
{{- end }}
{{- $access := dict }}
{{- if and $security.tlsSecret (eq $scheme "https") }}
{{- /* Prometheus dials the addresses of pods. They share one certificate, so one name verifies them all. */}}
{{- $tls := dict "serverName" (printf "%s-0.%s-headless.%s.svc" $name $name $.Release.Namespace) }}
{{- $_ := set $tls "ca" (dict "secret" (dict "name" $security.tlsSecret "key" "ca.crt")) }}
{{- if $security.clientAuthPolicy }}
{{- $_ := set $tls "cert" (dict "secret" (dict "name" $security.tlsSecret "key" "tls.crt")) }}
{{- $_ := set $tls "keySecret" (dict "name" $security.tlsSecret "key" "tls.key") }}
{{- end }}
{{- $_ := set $access "tlsConfig" $tls }}
{{- end }}
{{- if $security.hasRoles }}
{{- $_ := set $access "authorization" (dict "credentials" (dict "name" $security.authSecret "key" "metrics")) }}
{{- end }}
{{- /* A field is replaced whole, because `ca` may have only one of `secret` and `configMap`. */}}
{{- range $field, $given := pick . "tlsConfig" "authorization" }}
{{- if $given }}
{{- $kept := get $access $field | default dict }}
{{- range $key, $value := $given }}
{{- $_ := set $kept $key $value }}
{{- end }}
{{- $_ := set $access $field $kept }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  namespace: {{ .namespace | default $.Release.Namespace | quote }}
  labels: {{- merge dict (.labels | default dict) $labels | toYaml | nindent 4 }}
spec:
  {{- with .jobLabel }}
  jobLabel: {{ quote . }}
  {{- end }}
  namespaceSelector:
    matchNames: [{{ quote $.Release.Namespace }}]
  # This service has every node once, also one that starts or drains.
  selector:
    matchLabels: {{- include "grapevine.selector" (list $ "headless") | nindent 6 }}
  endpoints:
    - port: {{ $scheme }}
      scheme: {{ $scheme }}
      path: /metrics
      {{- with $access }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- range $field, $value := pick . "interval" "scrapeTimeout" "honorLabels" "relabelings" "metricRelabelings" }}
      {{- if $value }}
      {{- dict $field $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  namespace: {{ .namespace | default $.Release.Namespace | quote }}
  labels: {{- merge dict (.labels | default dict) $labels | toYaml | nindent 4 }}
spec: {{- $.Files.Get "rules.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- end }}
