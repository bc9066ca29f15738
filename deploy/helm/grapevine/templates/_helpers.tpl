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
{{- range $label, $value := include "grapevine.selector" . | fromYaml }}
{{- if ne $value (dig $label $value ($root.Values.commonLabels | default dict)) }}
{{- fail (printf "commonLabels cannot change %s, because the services select pods by it" $label) }}
{{- end }}
{{- end -}}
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

{{/*
The values `tls` and `auth` as YAML, with what follows from them. The defaults are repeated here, because
`helm upgrade --reuse-values` of an earlier release has none.
*/}}
{{- define "grapevine.security" -}}
{{- $values := .Values.AsMap }}
{{- $tls := dig "tls" "existingSecret" "" $values }}
{{- $required := dig "tls" "required" true $values | toString }}
{{- $policy := dig "tls" "clientAuthPolicy" "" $values }}
{{- $auth := dig "auth" "existingSecret" "" $values }}
{{- if and $policy (not $tls) }}
{{- fail "tls.clientAuthPolicy needs tls.existingSecret" }}
{{- end }}
{{- if and $policy (eq $required "false") }}
{{- fail "with tls.clientAuthPolicy, tls.required must be true or tcp-https" }}
{{- end -}}
tlsSecret: {{ quote $tls }}
tlsRequired: {{ quote $required }}
clientAuthPolicy: {{ quote $policy }}
mayHaveTLS: {{ or (ne $tls "") (regexMatch "(^| )--?(tls-cert|config)[= ]" (join " " .Values.nsqd.extraArgs)) }}
needsHTTPS: {{ and (ne $tls "") (eq $required "true") }}
authSecret: {{ quote $auth }}
hasRoles: {{ and (ne $auth "") (dig "auth" "http" true $values) }}
{{- end }}

{{/* The value of -broadcast-address. A certificate cannot list the future IP addresses of pods. */}}
{{- define "grapevine.broadcastAddress" -}}
{{- $mayHaveTLS := (include "grapevine.security" . | fromYaml).mayHaveTLS }}
{{- $kind := .Values.nsqd.broadcastAddress | default (ternary "podName" "podIP" $mayHaveTLS) }}
{{- if eq $kind "podIP" -}}
$(POD_IP)
{{- else -}}
$(POD_NAME).{{ include "grapevine.name" (list . "nsqd") }}-headless.{{ .Release.Namespace }}.svc
{{- end }}
{{- end }}

{{/*
Not empty if this revision must still contain the generated secret. Charts up to 0.4.0 had it in every revision, and Helm
deletes what an upgrade leaves out, unless the live object has the policy `keep`. So one more revision adds that policy.

A secret that was created anew has lost its annotations. The headless service therefore records that the secret has
left the release. The StatefulSet cannot, because it is deleted to grow the volumes.
*/}}
{{- define "grapevine.keyIsInRelease" -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "grapevine.name" (list . "gossip")) }}
{{- $service := lookup "v1" "Service" .Release.Namespace (print (include "grapevine.name" (list . "nsqd")) "-headless") }}
{{- $isKept := eq (dig "metadata" "annotations" "helm.sh/resource-policy" "" $secret) "keep" }}
{{- $hasLeft := dig "metadata" "annotations" "grapevine/gossip-key" "" $service }}
{{- $hasOurLabel := eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $secret) "grapevine" }}
{{- $isOfRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) .Release.Name }}
{{- $isGenerated := or (not .Values.gossip.existingSecret) (and $hasOurLabel $isOfRelease) }}
{{- if and .Release.IsUpgrade $secret $isGenerated (not $isKept) (not $hasLeft) }}true{{ end }}
{{- end }}
