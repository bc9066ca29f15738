{{/* The name of a part, as in NSQ's chart. Takes (list $ "nsqd"). A StatefulSet's name has at most 52 characters. */}}
{{- define "grapevine.name" -}}
{{- $root := first . }}
{{- $part := last . }}
{{- $usual := printf "%s-%s" ($root.Release.Name | trunc 41 | trimSuffix "-") $part }}
{{- dig $part "fullnameOverride" "" $root.Values.AsMap | default $usual | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* Takes (list $ "nsqd"). */}}
{{- define "grapevine.selector" -}}
app.kubernetes.io/name: grapevine
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ "nsqd"). */}}
{{- define "grapevine.labels" -}}
{{- $root := first . -}}
{{ include "grapevine.selector" . }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version }}
{{- with $root.Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* What the pods of nsqd and nsqadmin have in common. Takes (list $ .Values.nsqd). */}}
{{- define "grapevine.pod" -}}
{{- $part := last . -}}
automountServiceAccountToken: false
{{- $fields := pick $part "priorityClassName" "serviceAccountName" "nodeSelector" "tolerations" "affinity" }}
{{- $_ := set $fields "securityContext" $part.podSecurityContext }}
{{- $_ := set $fields "imagePullSecrets" (first .).Values.imagePullSecrets }}
{{- range $name, $value := $fields }}
{{- if $value }}
{{ dict $name $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* What their containers have in common. Takes (list $ .Values.nsqd). */}}
{{- define "grapevine.container" -}}
{{- $root := first . -}}
image: "{{ $root.Values.image.repository }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- with (last .).resources }}
resources: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The value of -broadcast-address. A certificate cannot list the future IP addresses of pods. */}}
{{- define "grapevine.broadcastAddress" -}}
{{- $mayHaveTLS := regexMatch "(^| )--?(tls-cert|config)[= ]" (join " " .Values.nsqd.extraArgs) }}
{{- $kind := .Values.nsqd.broadcastAddress | default (ternary "podName" "podIP" $mayHaveTLS) }}
{{- if eq $kind "podIP" -}}
$(POD_IP)
{{- else if eq $kind "podName" -}}
$(POD_NAME).{{ include "grapevine.name" (list . "nsqd") }}-headless.{{ .Release.Namespace }}.svc
{{- else }}
{{- fail "nsqd.broadcastAddress must be podIP, podName or empty" }}
{{- end }}
{{- end }}
