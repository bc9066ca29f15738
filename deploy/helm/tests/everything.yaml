# Turns on what is off by default, so that `.ci/run deploy` sees every line of the templates.
image: { repository: registry.example.org/grapevine, tag: "1.0" }
imagePullSecrets: [{ name: registry }]
commonLabels: { team: shop }
clusterName: orders
gossip: { existingSecret: gossip }
tls: { existingSecret: certificate, clientAuthPolicy: require-verify }
auth: { existingSecret: clients }
safety: power
copies: { replicas: 3, minReplicas: 2 }
zones: { spread: DoNotSchedule }
nsqd:
  broadcastAddress: podName
  service: { type: NodePort, annotations: { team: shop } }
  persistence: { storageClass: fast }
  <<: &pod
    replicaCount: 5
    extraArgs: [-log-level=warn]
    extraVolumes: [{ name: tls, secret: { secretName: tls } }]
    extraVolumeMounts: [{ name: tls, mountPath: /tls }]
    podAnnotations: { team: shop }
    priorityClassName: high
    serviceAccountName: queues
    resources: { requests: { cpu: 500m, memory: 256Mi } }
    nodeSelector: { disk: ssd }
    tolerations: [{ key: queues, operator: Exists }]
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{ matchExpressions: [{ key: queues, operator: Exists }] }]
nsqadmin:
  <<: *pod
  service: { type: NodePort, nodePort: 30171, annotations: { team: shop } }
  basePath: /queues
  ingress:
    enabled: true
    ingressClassName: nginx
    host: queues.example.org
    annotations: { team: shop }
    tls: [{ secretName: tls, hosts: [queues.example.org] }]
nsqlookupd: { fullnameOverride: lookup }
gateway:
  service: { type: NodePort, tcpNodePort: 30155, httpNodePort: 30156, annotations: { team: shop } }
metrics:
  enabled: true
  serviceMonitor:
    enabled: true
    namespace: monitoring
    labels: { release: prometheus }
    scrapeTimeout: 10s
    honorLabels: true
    jobLabel: team
    relabelings: [{ action: labeldrop, regex: container }]
    metricRelabelings: [{ action: labeldrop, regex: endpoint }]
    tlsConfig: { ca: { configMap: { name: trust, key: ca.crt } } }
    authorization: { credentials: { name: prometheus, key: secret } }
  prometheusRule: { enabled: true, labels: { release: prometheus } }
