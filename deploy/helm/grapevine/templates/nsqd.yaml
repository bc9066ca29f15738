{{- $name := include "grapevine.name" (list . "nsqd") }}
{{- $nsqd := .Values.nsqd }}
{{- $copies := min .Values.copies.replicas (max $nsqd.replicaCount 1) }}
{{- if gt (int64 .Values.copies.minReplicas) $copies }}
{{- fail "copies.minReplicas is above copies.replicas or nsqd.replicaCount: every publish would fail" }}
{{- end }}
{{- $annotations := deepCopy ($nsqd.podAnnotations | default dict) }}
{{- if .Values.metrics.enabled }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "4151" "prometheus.io/path" "/metrics" }}
{{- $annotations = merge $annotations $scrape }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "grapevine.labels" (list . "nsqd") | nindent 4 }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ $nsqd.replicaCount }}
  podManagementPolicy: {{ $nsqd.podManagementPolicy }}
  selector:
    matchLabels: {{- include "grapevine.selector" (list . "nsqd") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "grapevine.labels" (list . "nsqd") | nindent 8 }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "grapevine.pod" (list . $nsqd) | nindent 6 }}
      # Longer than preStop and -drain-on-stop together.
      terminationGracePeriodSeconds: {{ add $nsqd.drainSeconds 30 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "grapevine.selector" (list . "nsqd") | nindent 14 }}
        {{- with .Values.zones.spread }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ . }}
          labelSelector:
            matchLabels: {{- include "grapevine.selector" (list $ "nsqd") | nindent 14 }}
        {{- end }}
      containers:
        - name: nsqd
          {{- include "grapevine.container" (list . $nsqd) | nindent 10 }}
          command: [/nsqd]
          args:
            - -data-path=/data
            - -cluster-name={{ .Values.clusterName | default (printf "%s.%s" .Release.Namespace .Release.Name) }}
            - -gossip-seed-address={{ $name }}-headless:4162
            - -gossip-advertise-address=$(POD_IP)
            - -gossip-key-file=/keys/keys.toml
            - -broadcast-address={{ include "grapevine.broadcastAddress" . }}
            - -replicas={{ $copies }}
            - -min-replicas={{ .Values.copies.minReplicas }}
            - -topology-region=$(REGION)
            - -topology-zone=$(ZONE)
            - -drain-on-stop={{ $nsqd.drainSeconds }}s
            - -log-format=json
            {{- if .Values.gateway.enabled }}
            - -gateway-tcp-address=:4155
            - -gateway-http-address=:4156
            {{- with .Values.gateway.service }}
            {{- if eq .type "NodePort" }}
            - -gateway-broadcast-tcp-port={{ required "a NodePort needs gateway.service.tcpNodePort" .tcpNodePort }}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- range $nsqd.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            # Empty where Kubernetes does not give pods these labels of their machine.
            - name: REGION
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/region']" } }
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          ports:
            - { name: tcp, containerPort: 4150 }
            - { name: http, containerPort: 4151 }
            {{- if .Values.gateway.enabled }}
            - { name: gateway-tcp, containerPort: 4155 }
            - { name: gateway-http, containerPort: 4156 }
            {{- end }}
            - { name: lookup-tcp, containerPort: 4160 }
            - { name: lookup-http, containerPort: 4161 }
            - { name: gossip, containerPort: 4162 }
            - { name: gossip-udp, containerPort: 4162, protocol: UDP }
          # Services continue to route publishers to a pod for a moment after it is told to stop.
          lifecycle:
            preStop:
              sleep: { seconds: 10 }
          {{- with $nsqd.livenessProbe }}
          livenessProbe: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with $nsqd.readinessProbe }}
          readinessProbe: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: keys, mountPath: /keys, readOnly: true }
            {{- with $nsqd.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: keys
          secret:
            secretName: {{ .Values.gossip.existingSecret | default (include "grapevine.name" (list . "gossip")) }}
            defaultMode: 0440
        {{- if not $nsqd.persistence.enabled }}
        - { name: data, emptyDir: {} }
        {{- end }}
        {{- with $nsqd.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- with $nsqd.persistence }}
  {{- if .enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: {{ toJson .accessModes }}
        {{- if and .storageClass (ne .storageClass "-") }}
        storageClassName: {{ quote .storageClass }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .size }}
  {{- end }}
  {{- end }}
{{- if $nsqd.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "grapevine.labels" (list . "nsqd") | nindent 4 }}
spec:
  maxUnavailable: {{ $nsqd.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "grapevine.selector" (list . "nsqd") | nindent 6 }}
{{- end }}
