{{- include "grapevine.normalize" . }}
{{- $name := include "grapevine.name" (list . "nsqadmin") }}
{{- $admin := .Values.nsqadmin }}
{{- $security := include "grapevine.security" . | fromYaml }}
{{- $mounts := $admin.extraVolumeMounts | default list }}
{{- $volumes := $admin.extraVolumes | default list }}
{{- with $security.tlsSecret }}
{{- $items := list (dict "key" "ca.crt" "path" "ca.crt") }}
{{- if $security.clientAuthPolicy }}
{{- $items = concat $items (list (dict "key" "tls.crt" "path" "tls.crt") (dict "key" "tls.key" "path" "tls.key")) }}
{{- end }}
{{- $mounts = append $mounts (dict "name" "secret-tls" "mountPath" "/secrets/tls" "readOnly" true) }}
{{- $volumes = append $volumes (dict "name" "secret-tls" "secret" (dict "secretName" . "items" $items)) }}
{{- end }}
{{- if $security.hasRoles }}
{{- /* It asks the nodes with the secret of its user, so it needs none of its own. */}}
{{- $secret := dict "secretName" $security.authSecret "items" (list (dict "key" "auth.toml" "path" "auth.toml")) }}
{{- $mounts = append $mounts (dict "name" "secret-auth" "mountPath" "/secrets/auth" "readOnly" true) }}
{{- $volumes = append $volumes (dict "name" "secret-auth" "secret" $secret) }}
{{- end }}
{{- if $admin.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote $name }}
  labels: {{- include "grapevine.labels" (list . "nsqadmin") | nindent 4 }}
spec:
  replicas: {{ $admin.replicaCount }}
  selector:
    matchLabels: {{- include "grapevine.selector" (list . "nsqadmin") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "grapevine.labels" (list . "nsqadmin") | nindent 8 }}
      {{- with $admin.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "grapevine.pod" (list . $admin) | nindent 6 }}
      containers:
        - name: nsqadmin
          {{- include "grapevine.container" (list . $admin) | nindent 10 }}
          command: [/nsqadmin]
          args:
            {{- /* Lookups carry the user's secret. Port 4151 leads to TLS, and port 4161 does not. */}}
            {{- $port := ternary 4151 4161 $security.needsHTTPS }}
            - -lookupd-http-address={{ include "grapevine.name" (list . "nsqlookupd") }}:{{ $port }}
            {{- if $security.tlsSecret }}
            - -http-client-tls-root-ca-file=/secrets/tls/ca.crt
            {{- end }}
            {{- if $security.clientAuthPolicy }}
            - -http-client-tls-cert=/secrets/tls/tls.crt
            - -http-client-tls-key=/secrets/tls/tls.key
            {{- end }}
            {{- if $security.hasRoles }}
            - -auth-file=/secrets/auth/auth.toml
            - -http-auth
            {{- end }}
            - -base-path={{ $admin.basePath }}
            {{- range $admin.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - { name: http, containerPort: 4171 }
          livenessProbe:
            httpGet: { path: {{ trimSuffix "/" $admin.basePath }}/ping, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: {{ trimSuffix "/" $admin.basePath }}/ping, port: http }
          {{- with $mounts }}
          volumeMounts: {{- toYaml . | nindent 12 }}
          {{- end }}
      {{- with $volumes }}
      volumes: {{- toYaml . | nindent 8 }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{- include "grapevine.labels" (list . "nsqadmin") | nindent 4 }}
  {{- with $admin.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $admin.service.type }}
  selector: {{- include "grapevine.selector" (list . "nsqadmin") | nindent 4 }}
  ports:
    - name: http
      port: {{ required "nsqadmin.service.port is missing" $admin.service.port }}
      targetPort: http
      {{- if and (has $admin.service.type (list "NodePort" "LoadBalancer")) $admin.service.nodePort }}
      nodePort: {{ $admin.service.nodePort }}
      {{- end }}
{{- if $admin.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ quote $name }}
  labels: {{- include "grapevine.labels" (list . "nsqadmin") | nindent 4 }}
  {{- with $admin.ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $admin.ingress.ingressClassName }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $admin.ingress.tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - http:
        paths:
          - path: {{ $admin.basePath }}
            pathType: Prefix
            backend:
              service: { name: {{ quote $name }}, port: { name: http } }
      {{- with $admin.ingress.host }}
      host: {{ quote . }}
      {{- end }}
{{- end }}
{{- end }}
