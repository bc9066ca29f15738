{{- /*
A rollback applies the stored manifest of a revision, so the key must not be in it. A hook creates the secret if it is
missing, and Helm never touches it again.
*/}}
{{- include "grapevine.normalize" . }}
{{- $namespace := .Release.Namespace }}
{{- $name := include "grapevine.name" (list . "gossip") }}
{{- $wantedName := .Values.gossip.existingSecret | default $name }}
{{- $wanted := lookup "v1" "Secret" $namespace $wantedName }}
{{- $wantedKeys := dig "data" "keys.toml" "" $wanted }}
{{- $mustCreate := not (or .Values.gossip.existingSecret $wanted) }}
{{- if and $wanted (not $wantedKeys) (not .Values.gossip.existingSecret) }}
{{- fail (printf "the secret %s has no keys.toml" $name) }}
{{- end }}

{{- /* Without a common key the first new pod cannot join, and the rollout hangs. */}}
{{- $nodes := lookup "apps/v1" "StatefulSet" $namespace (include "grapevine.name" (list . "nsqd")) }}
{{- $runningKeys := "" }}
{{- range dig "spec" "template" "spec" "volumes" list $nodes }}
  {{- if and (eq .name "keys") .secret }}
    {{- $runningName := .secret.secretName }}
    {{- $runningKeys = lookup "v1" "Secret" $namespace $runningName | dig "data" "keys.toml" "" }}
    {{- if not $nodes.spec.replicas }}
      {{- /* A stopped cluster may start with any key. */}}
    {{- else if $mustCreate }}
      {{- if and (not $runningKeys) (eq $runningName $name) }}
        {{- fail (printf "the secret %s is missing; create it with the nodes' keys.toml, or with a new one and then delete all pods" $name) }}
      {{- end }}
    {{- else if and $runningKeys (ne $runningName $wantedName) (or $wanted (eq $runningName $name)) }}
      {{- $hasCommonKey := false }}
      {{- range regexFindAll "[0-9a-f]{64}" ($runningKeys | b64dec | lower) -1 }}
        {{- $hasCommonKey = or $hasCommonKey (contains . ($wantedKeys | b64dec | lower)) }}
      {{- end }}
      {{- if not $hasCommonKey }}
        {{- fail (printf "the secret %s lacks the key of the running nodes; first copy keys.toml from the secret %s" $wantedName $runningName) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if or $mustCreate (include "grapevine.keyIsInRelease" .) }}
{{- $existingKeys := lookup "v1" "Secret" $namespace $name | dig "data" "keys.toml" "" }}
{{- $newKeys := printf "[[key]]\nid = 1\nkey = %q\nuse = true\n" (randBytes 32 | sha256sum) | b64enc }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $name }}
  labels: {{- include "grapevine.labels" (list . "gossip") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    {{- /* Only `helm template` gets no list. Tools that apply its output would run a hook on every sync. */}}
    {{- if and $mustCreate (lookup "v1" "Secret" $namespace "") }}
    helm.sh/hook: pre-install,pre-upgrade
    {{- /* The default policy would first delete a secret of this name. */}}
    helm.sh/hook-delete-policy: hook-failed
    {{- /* These let an earlier chart adopt the secret. */}}
    meta.helm.sh/release-name: {{ quote .Release.Name }}
    meta.helm.sh/release-namespace: {{ quote $namespace }}
    {{- end }}
data:
  keys.toml: {{ coalesce $existingKeys $runningKeys $newKeys }}
{{- end }}
