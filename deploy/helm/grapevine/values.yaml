# Keys that also exist in NSQ's chart have the same meaning here. values.schema.json refuses unknown keys.
# To remove a stored key from a release, upgrade with `--reset-then-reuse-values --set KEY=null`.
# Write counts, ports and seconds without a unit. The flags in extraArgs are not checked.

image:
  repository: grapevine
  # Empty: the version of the chart. Quote a tag such as "1.0", which YAML would read as the number 1.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# Labels for every object.
commonLabels: {}

# Nodes with another name are ignored. Empty: NAMESPACE.RELEASE.
clusterName: ""

gossip:
  # A secret whose `keys.toml` is from `grapevine key new`. Empty: the chart generates a key once, and leaves it to you.
  # Name a secret if you apply the output of `helm template`, as Argo CD does: each run generates another key.
  existingSecret: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. Empty: no TLS.
  # docs/kubernetes.md lists the names that the certificate needs.
  existingSecret: ""
  # Which clients must use TLS: true (all), tcp-https (port 4151 stays open), or false.
  required: true
  # require-verify for mutual TLS. The web admin, commands in the pods and Prometheus then show the nodes' certificate.
  clientAuthPolicy: ""

auth:
  # A secret whose `auth.toml` lists the clients. It closes port 4160. Empty: all clients may do everything.
  # With `http`, two more of its keys each hold the secret of one of these clients: `commands` for commands that run in
  # the pods, with the role admin, and `metrics` for the ServiceMonitor, with the role read.
  existingSecret: ""
  # Whether HTTP requests need a secret too. Users of the web admin then log in.
  http: true

# What an acknowledged message survives: machine (the loss of one) or power (also a power failure of all). It needs no
# more replicas than there are nodes, and the values of `copies` then count only where they are higher. If it is empty,
# `copies` alone decides.
safety: ""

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
  # but DNS may have a restarted pod's old address for 30 s. Empty: podName with TLS, and if extraArgs has -config.
  broadcastAddress: ""
  # For files such as that of -policy-file.
  extraVolumes: []
  extraVolumeMounts: []
  # How long a stopping pod waits for consumers to drain it.
  drainSeconds: 60
  # How long it then lets its workers finish their jobs.
  stopWaitSeconds: 60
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

# No pods, only a service for consumers: the nodes answer lookups. It is headless, as in NSQ's chart, so DNS may list a
# pod for 30 s after it is gone.
nsqlookupd:
  # Empty: RELEASE-nsqlookupd.
  fullnameOverride: ""

# One address for the messages of all nodes. With the type LoadBalancer it serves clients outside.
gateway:
  enabled: true
  service:
    type: ClusterIP
    annotations: {}
    # For the types LoadBalancer and NodePort. NodePort requires the first one, because lookups return it.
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
  # Gives the pods the annotations prometheus.io/scrape, scheme, port and path.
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
    # These follow from `tls` and `auth`, and what you set here is merged into that. Their secrets must be in the
    # namespace of the ServiceMonitor. With the scheme https, port 4152 is scraped.
    scheme: ""
    tlsConfig: {}
    authorization: {}
  # The alerts of deploy/prometheus.
  prometheusRule:
    enabled: false
    namespace: ""
    labels: {}
