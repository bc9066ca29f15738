# Three nodes, each with a disk of its own. Create their gossip key first:
#
#   grapevine key new > keys.toml
#   kubectl create secret generic grapevine-gossip --from-file=keys.toml
#   kubectl apply -f deploy/kubernetes.yaml
#
# Consumers ask grapevine-lookup:4161 (as an nsqlookupd) or any node; publishers may use grapevine-publish.
# Clients without a route to the pods ask grapevine-gateway:4156.

# Names for the nodes, and the seed of their gossip.
apiVersion: v1
kind: Service
metadata:
  name: grapevine
  labels: { app.kubernetes.io/name: grapevine }
spec:
  clusterIP: None
  selector: { app.kubernetes.io/name: grapevine }
  # Nodes look for each other before they are ready, and consumers must reach draining nodes.
  publishNotReadyAddresses: true
  ports:
    - { name: tcp, port: 4150 }
    - { name: http, port: 4151 }
    - { name: lookup-tcp, port: 4160 }
    - { name: lookup-http, port: 4161 }
    - { name: gossip, port: 4162 }
    - { name: gossip-udp, port: 4162, protocol: UDP }
---
# For consumers. Unlike the service above, it leaves out dead pods, whose addresses would delay lookups.
apiVersion: v1
kind: Service
metadata:
  name: grapevine-lookup
  labels: { app.kubernetes.io/name: grapevine }
spec:
  selector: { app.kubernetes.io/name: grapevine }
  ports:
    - { name: lookup-http, port: 4161 }
---
# Any node that accepts messages, or all if none does.
apiVersion: v1
kind: Service
metadata:
  name: grapevine-publish
  labels: { app.kubernetes.io/name: grapevine }
spec:
  selector: { app.kubernetes.io/name: grapevine }
  ports:
    - { name: tcp, port: 4150 }
    - { name: http, port: 4151 }
---
# The messages of all nodes at one address. With `type: LoadBalancer` it serves clients outside.
apiVersion: v1
kind: Service
metadata:
  name: grapevine-gateway
  labels: { app.kubernetes.io/name: grapevine }
spec:
  selector: { app.kubernetes.io/name: grapevine }
  ports:
    - { name: gateway-tcp, port: 4155 }
    - { name: gateway-http, port: 4156 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: grapevine
  labels: { app.kubernetes.io/name: grapevine }
spec:
  serviceName: grapevine
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: grapevine }
  template:
    metadata:
      labels: { app.kubernetes.io/name: grapevine }
    spec:
      # preStop and the longest stop take 32 s more than -drain-on-stop and -stop-wait.
      # The rest is for the last sync.
      terminationGracePeriodSeconds: 180
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: nsqd
          image: grapevine
          command: [/grapevine, nsqd]
          args:
            - -data-path=/data
            - -cluster-name=$(NAMESPACE)
            - -gossip-seed-address=grapevine:4162
            - -gossip-advertise-address=$(POD_IP)
            - -gossip-key-file=/keys/keys.toml
            # DNS may have a restarted pod's old address for 30 s. But with TLS, certificates need a name:
            # $(POD_NAME).grapevine.$(NAMESPACE).svc
            - -broadcast-address=$(POD_IP)
            - -gateway-tcp-address=:4155
            - -gateway-http-address=:4156
            - -drain-on-stop=1m
            - -stop-wait=1m
            - -log-format=json
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
          ports:
            - { name: tcp, containerPort: 4150 }
            - { name: http, containerPort: 4151 }
            - { name: gateway-tcp, containerPort: 4155 }
            - { name: gateway-http, containerPort: 4156 }
            - { name: lookup-tcp, containerPort: 4160 }
            - { name: lookup-http, containerPort: 4161 }
            - { name: gossip, containerPort: 4162 }
            - { name: gossip-udp, containerPort: 4162, protocol: UDP }
          # Services continue to route publishers to a pod for a moment after it is told to stop.
          lifecycle:
            preStop:
              sleep: { seconds: 10 }
          livenessProbe:
            httpGet: { path: /health/live, port: http }
          # One probe gates all services of a pod. With /health/ready, full disks would lock consumers out.
          readinessProbe:
            httpGet: { path: /health/serving, port: http }
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: keys, mountPath: /keys, readOnly: true }
      volumes:
        - name: keys
          secret: { secretName: grapevine-gossip, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
# One node at a time, when machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: grapevine
  labels: { app.kubernetes.io/name: grapevine }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: grapevine }
