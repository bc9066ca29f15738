{{- if not .Values.gossip.existingSecret }}
{{- $name := include "grapevine.name" (list . "gossip") }}
{{- $new := printf "[[key]]\nid = 1\nkey = %q\nuse = true\n" (randBytes 32 | sha256sum) | b64enc }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "grapevine.labels" (list . "gossip") | nindent 4 }}
data:
  keys.toml: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "keys.toml" $new }}
{{- end }}
