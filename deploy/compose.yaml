# Three nodes with two replicas of each message, behind one address:
#
#   docker compose -f deploy/compose.yaml up
#
# Clients use 127.0.0.1:4156 as their lookup, or connect to 127.0.0.1:4155. The web admin is at
# http://127.0.0.1:4151.

name: grapevine

x-node: &node
  build: { context: .., dockerfile: deploy/Dockerfile }
  # A stop may need -stop-wait for running jobs, and then syncs its files.
  stop_grace_period: 90s
  # Compose stops in reverse order. Workers need the balancer until their jobs have ended.
  depends_on: [balancer]
  command:
    - /nsqd
    - -data-path=/data
    - -replicas=2
    - -stop-wait=1m
    - -gossip-seed-address=node1:4162
    - -gossip-seed-address=node2:4162
    - -gateway-tcp-address=:4155
    - -gateway-http-address=:4156

services:
  node1:
    <<: *node
    hostname: node1
    volumes: [node1:/data]
    ports: ["127.0.0.1:4151:4151"]
  node2:
    <<: *node
    hostname: node2
    volumes: [node2:/data]
  node3:
    <<: *node
    hostname: node3
    volumes: [node3:/data]
  balancer:
    image: haproxy:lts-alpine
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["127.0.0.1:4155:4155", "127.0.0.1:4156:4156"]

volumes:
  node1:
  node2:
  node3:
