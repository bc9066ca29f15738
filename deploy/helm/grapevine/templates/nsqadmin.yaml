{{- $name := include "grapevine.name" (list . "nsqadmin") }}
{{- $admin := .Values.nsqadmin }}
{{- if $admin.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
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
            - -lookupd-http-address={{ include "grapevine.name" (list . "nsqlookupd") }}:4161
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
          {{- with $admin.extraVolumeMounts }}
          volumeMounts: {{- toYaml . | nindent 12 }}
          {{- end }}
      {{- with $admin.extraVolumes }}
      volumes: {{- toYaml . | nindent 8 }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "grapevine.labels" (list . "nsqadmin") | nindent 4 }}
  {{- with $admin.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $admin.service.type }}
  selector: {{- include "grapevine.selector" (list . "nsqadmin") | nindent 4 }}
  ports:
    - name: http
      port: {{ $admin.service.port }}
      targetPort: http
      {{- if and (eq $admin.service.type "NodePort") $admin.service.nodePort }}
      nodePort: {{ $admin.service.nodePort }}
      {{- end }}
{{- if $admin.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{- include "grapevine.labels" (list . "nsqadmin") | nindent 4 }}
  {{- with $admin.ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $admin.ingress.ingressClassName }}
  ingressClassName: {{ . }}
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
              service: { name: {{ $name }}, port: { name: http } }
      {{- with $admin.ingress.host }}
      host: {{ quote . }}
      {{- end }}
{{- end }}
{{- end }}
