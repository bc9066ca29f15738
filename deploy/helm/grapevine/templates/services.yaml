{{- include "grapevine.normalize" . }}
{{- $security := include "grapevine.security" . | fromYaml }}
{{- $nodes := include "grapevine.selector" (list . "nsqd") }}
# Names for the nodes, and the seed of their gossip.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "grapevine.name" (list . "nsqd") }}-headless
  labels: {{- include "grapevine.labels" (list . "headless") | nindent 4 }}
  {{- if not (include "grapevine.keyIsInRelease" .) }}
  annotations: { grapevine/gossip-key: outside-release }
  {{- end }}
spec:
  clusterIP: None
  selector: {{- $nodes | nindent 4 }}
  # Nodes look for each other before they are ready, and consumers must reach draining nodes.
  publishNotReadyAddresses: true
  ports:
    - { name: tcp, port: 4150 }
    - { name: http, port: 4151 }
    {{- if $security.mayHaveTLS }}
    - { name: https, port: 4152 }
    {{- end }}
    - { name: gossip, port: 4162 }
    - { name: gossip-udp, port: 4162, protocol: UDP }
---
# For consumers. Headless, as in NSQ's chart, because clients may ask each of its addresses. It has only ready
# pods: a dead address delays lookups, and any node answers for the whole cluster.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "grapevine.name" (list . "nsqlookupd") | quote }}
  labels: {{- include "grapevine.labels" (list . "nsqlookupd") | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- $nodes | nindent 4 }}
  # Values of an earlier release may probe for publishers alone. Full disks would then leave no pod ready.
  {{- $probe := dig "httpGet" "path" "" (.Values.nsqd.readinessProbe | default dict) }}
  publishNotReadyAddresses: {{ has $probe (list "/ready" "/health/ready") }}
  ports:
    - { name: tcp, port: 4160 }
    - { name: http, port: 4161 }
    {{- if $security.mayHaveTLS }}
    - { name: https, port: 4152 }
    {{- end }}
{{- if ne .Values.nsqd.service.type "headless" }}
---
# Any node that accepts messages, or all if none does.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "grapevine.name" (list . "nsqd") | quote }}
  labels: {{- include "grapevine.labels" (list . "nsqd") | nindent 4 }}
  {{- with .Values.nsqd.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.nsqd.service.type }}
  selector: {{- $nodes | nindent 4 }}
  ports:
    - { name: tcp, port: 4150 }
    - { name: http, port: 4151 }
    {{- if $security.mayHaveTLS }}
    - { name: https, port: 4152 }
    {{- end }}
{{- end }}
{{- if .Values.gateway.enabled }}
{{- $service := .Values.gateway.service }}
{{- $hasNodePorts := has $service.type (list "NodePort" "LoadBalancer") }}
---
# The messages of all nodes at one address.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "grapevine.name" (list . "gateway") | quote }}
  labels: {{- include "grapevine.labels" (list . "gateway") | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  selector: {{- $nodes | nindent 4 }}
  ports:
    - name: tcp
      port: 4155
      {{- if and $hasNodePorts $service.tcpNodePort }}
      nodePort: {{ $service.tcpNodePort }}
      {{- end }}
    - name: http
      port: 4156
      {{- if and $hasNodePorts $service.httpNodePort }}
      nodePort: {{ $service.httpNodePort }}
      {{- end }}
{{- end }}
