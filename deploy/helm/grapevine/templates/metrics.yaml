{{- $name := include "grapevine.name" (list . "nsqd") }}
{{- $labels := include "grapevine.labels" (list . "metrics") | fromYaml }}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .namespace | default $.Release.Namespace }}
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
    - port: http
      path: /metrics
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
  name: {{ $name }}
  namespace: {{ .namespace | default $.Release.Namespace }}
  labels: {{- merge dict (.labels | default dict) $labels | toYaml | nindent 4 }}
spec: {{- $.Files.Get "rules.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- end }}
