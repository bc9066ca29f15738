# Keys that also exist in NSQ's chart have the same meaning here.

image:
  repository: grapevine
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# Labels for every object.
commonLabels: {}

# Nodes with another name are ignored. Empty: NAMESPACE.RELEASE.
clusterName: ""

gossip:
  # A secret whose `keys.toml` is from `grapevine key new`. Empty: the chart generates a key, which upgrades keep.
  # Name a secret if you apply the output of `helm template`, as Argo CD does: each run generates another key.
  existingSecret: ""

copies:
  # Replication factor: the number of nodes that store each message, at most nsqd.replicaCount.
  replicas: 2
  # A publish fails if fewer nodes can store it.
  minReplicas: 1

zones:
  # Spreads the nodes over the zones: ScheduleAnyway, DoNotSchedule, or "" for not at all.
  # From Kubernetes 1.35 on, a node also knows its zone, and prefers another zone for replicas.
  spread: ScheduleAnyway

nsqd:
  # Empty: RELEASE-nsqd.
  fullnameOverride: ""
  replicaCount: 3
  # Further flags, such as -max-msg-size=4194304.
  extraArgs: []
  # The address that consumers get for a node: podIP, or podName for its name in DNS. A name suits certificates,
  # but DNS may have a restarted pod's old address for 30 s. Empty: podName if extraArgs has -tls-cert or -config.
  broadcastAddress: ""
  # For the files of -tls-cert, -auth-file and -policy-file.
  extraVolumes: []
  extraVolumeMounts: []
  # How long a stopping pod waits for consumers to drain it.
  drainSeconds: 60
  podManagementPolicy: Parallel
  # For publishers. With the type `headless` there is only RELEASE-nsqd-headless.
  service:
    type: ClusterIP
    annotations: {}
  persistence:
    enabled: true
    size: 10Gi
    # Empty or "-": the default class.
    storageClass: ""
    accessModes: [ReadWriteOnce]
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  livenessProbe:
    httpGet: { path: /health/live, port: http }
    timeoutSeconds: 5
  # One probe gates all services of a pod. With /health/ready, full disks would lock consumers out.
  readinessProbe:
    httpGet: { path: /health/serving, port: http }
    periodSeconds: 2
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile: { type: RuntimeDefault }
  podAnnotations: {}
  priorityClassName: ""
  serviceAccountName: ""
  resources: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

# No pods, only a service for consumers: the nodes answer lookups.
nsqlookupd:
  # Empty: RELEASE-nsqlookupd.
  fullnameOverride: ""

# One address for the messages of all nodes. With the type LoadBalancer it serves clients outside.
gateway:
  enabled: true
  service:
    type: ClusterIP
    annotations: {}
    # For the type NodePort, which requires the first one, because lookups return it.
    tcpNodePort:
    httpNodePort:

nsqadmin:
  enabled: true
  # Empty: RELEASE-nsqadmin.
  fullnameOverride: ""
  replicaCount: 1
  basePath: /
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []
  service:
    type: ClusterIP
    annotations: {}
    port: 4171
    nodePort:
  ingress:
    enabled: false
    ingressClassName: ""
    host: ""
    annotations: {}
    tls: []
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile: { type: RuntimeDefault }
  podAnnotations: {}
  priorityClassName: ""
  serviceAccountName: ""
  resources: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

# Each node has /metrics, so there is no exporter.
metrics:
  # Gives the pods the annotations prometheus.io/scrape, port and path.
  enabled: false
  # These two need the Prometheus Operator.
  serviceMonitor:
    enabled: false
    namespace: ""
    labels: {}
    interval: 30s
    scrapeTimeout: ""
    honorLabels: false
    jobLabel: ""
    relabelings: []
    metricRelabelings: []
  # The alerts of deploy/prometheus.
  prometheusRule:
    enabled: false
    namespace: ""
    labels: {}
