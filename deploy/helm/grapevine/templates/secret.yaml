{{- $name := include "grapevine.name" (list . "gossip") }}
{{- $generated := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "keys.toml" "" }}
{{- if not .Values.gossip.existingSecret }}
{{- $new := printf "[[key]]\nid = 1\nkey = %q\nuse = true\n" (randBytes 32 | sha256sum) | b64enc }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "grapevine.labels" (list . "gossip") | nindent 4 }}
data:
  keys.toml: {{ $generated | default $new }}
{{- else if and $generated .Release.IsUpgrade }}
{{- /* Without a common key the first new pod cannot join, and the rollout hangs. */}}
{{- $existing := lookup "v1" "Secret" .Release.Namespace .Values.gossip.existingSecret | dig "data" "keys.toml" "" }}
{{- $hasCommonKey := false }}
{{- range regexFindAll "[0-9a-f]{64}" ($generated | b64dec | lower) -1 }}
{{- $hasCommonKey = or $hasCommonKey (contains . ($existing | b64dec | lower)) }}
{{- end }}
{{- if not $hasCommonKey }}
{{- fail (printf "gossip.existingSecret lacks the key of the running nodes; first copy keys.toml from the secret %s" $name) }}
{{- end }}
{{- end }}
