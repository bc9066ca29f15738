{{- include "grapevine.normalize" . }}
{{- $name := include "grapevine.name" (list . "nsqd") }}
{{- $nsqd := .Values.nsqd }}
{{- $security := include "grapevine.security" . | fromYaml }}
{{- $copies := min .Values.copies.replicas (max $nsqd.replicaCount 1) }}
{{- $minReplicas := int64 .Values.copies.minReplicas }}
{{- $safety := .Values.safety | default "" }}
{{- if has $safety (list "machine" "power") }}
{{- $minReplicas = max $minReplicas 2 }}
{{- $copies = max .Values.copies.replicas $minReplicas }}
{{- else if lt $minReplicas 1 }}
{{- fail "copies.minReplicas must be at least 1" }}
{{- else if gt $minReplicas $copies }}
{{- fail "copies.minReplicas is above copies.replicas or nsqd.replicaCount: every publish would fail" }}
{{- end }}
{{- $annotations := deepCopy ($nsqd.podAnnotations | default dict) }}
{{- if .Values.metrics.enabled }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "4151" "prometheus.io/path" "/metrics" }}
{{- if $security.needsHTTPS }}
{{- $scrape = merge (dict "prometheus.io/scheme" "https" "prometheus.io/port" "4152") $scrape }}
{{- end }}
{{- $annotations = merge $annotations $scrape }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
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
      {{- /* An upgrade with --reuse-values lacks this value. */}}
      {{- $stopWait := dig "stopWaitSeconds" 60 $nsqd }}
      # preStop and the longest stop take 32 s more than -drain-on-stop and -stop-wait.
      # The rest is for the last sync.
      terminationGracePeriodSeconds: {{ add $nsqd.drainSeconds $stopWait 60 }}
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
            {{- $clusterName := .Values.clusterName | default (printf "%s.%s" .Release.Namespace .Release.Name) }}
            - {{ print "-cluster-name=" $clusterName | quote }}
            - -gossip-seed-address={{ $name }}-headless:4162
            - -gossip-advertise-address=$(POD_IP)
            - -gossip-key-file=/keys/keys.toml
            - -broadcast-address={{ include "grapevine.broadcastAddress" . }}
            - -replicas={{ $copies }}
            - -min-replicas={{ $minReplicas }}
            {{- with $safety }}
            - -safety={{ . }}
            {{- end }}
            - -topology-region=$(REGION)
            - -topology-zone=$(ZONE)
            - -drain-on-stop={{ $nsqd.drainSeconds }}s
            {{- if $stopWait }}
            - -stop-wait={{ $stopWait }}s
            {{- end }}
            - -log-format=json
            {{- if $security.tlsSecret }}
            - -tls-cert=/secrets/tls/tls.crt
            - -tls-key=/secrets/tls/tls.key
            - -tls-root-ca-file=/secrets/tls/ca.crt
            - -tls-required={{ $security.tlsRequired }}
            {{- with $security.clientAuthPolicy }}
            - -tls-client-auth-policy={{ . }}
            {{- end }}
            {{- end }}
            {{- if $security.authSecret }}
            - -auth-file=/secrets/auth/auth.toml
            - -http-auth={{ $security.hasRoles }}
            # That port asks for no secret, so any pod could register there as a producer.
            - -lookup-tcp-address=
            {{- end }}
            {{- if .Values.gateway.enabled }}
            - -gateway-tcp-address=:4155
            - -gateway-http-address=:4156
            {{- with .Values.gateway.service }}
            {{- if eq .type "NodePort" }}
            {{- if not (int .tcpNodePort) }}
            {{- fail "a NodePort needs gateway.service.tcpNodePort" }}
            {{- end }}
            - -gateway-broadcast-tcp-port={{ .tcpNodePort }}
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
            {{- if $security.tlsSecret }}
            # For commands such as `kubectl exec POD -- /grapevine status`.
            - { name: GRAPEVINE_TLS_ROOT_CA_FILE, value: /secrets/tls/ca.crt }
            - { name: GRAPEVINE_TLS_CERT, value: /secrets/tls/tls.crt }
            - { name: GRAPEVINE_TLS_KEY, value: /secrets/tls/tls.key }
            {{- end }}
            {{- if $security.hasRoles }}
            - { name: GRAPEVINE_SECRET_FILE, value: /secrets/auth/commands }
            {{- end }}
          ports:
            - { name: tcp, containerPort: 4150 }
            - { name: http, containerPort: 4151 }
            {{- if $security.mayHaveTLS }}
            - { name: https, containerPort: 4152 }
            {{- end }}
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
            {{- if $security.tlsSecret }}
            - { name: secret-tls, mountPath: /secrets/tls, readOnly: true }
            {{- end }}
            {{- if $security.authSecret }}
            - { name: secret-auth, mountPath: /secrets/auth, readOnly: true }
            {{- end }}
            {{- with $nsqd.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: keys
          secret:
            secretName: {{ .Values.gossip.existingSecret | default (include "grapevine.name" (list . "gossip")) | quote }}
            defaultMode: 0440
        {{- with $security.tlsSecret }}
        - name: secret-tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- with $security.authSecret }}
        - name: secret-auth
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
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
            storage: {{ required "nsqd.persistence.size is missing" .size | quote }}
  {{- end }}
  {{- end }}
{{- if $nsqd.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {{- include "grapevine.labels" (list . "nsqd") | nindent 4 }}
spec:
  {{- $limit := $nsqd.podDisruptionBudget.maxUnavailable }}
  maxUnavailable: {{ required "nsqd.podDisruptionBudget.maxUnavailable is missing" $limit }}
  selector:
    matchLabels: {{- include "grapevine.selector" (list . "nsqd") | nindent 6 }}
{{- end }}
