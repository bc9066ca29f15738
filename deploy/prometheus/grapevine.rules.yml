# Alerts for the metrics in docs/metrics.md. Load them with `rule_files` of prometheus.yml.
# `promtool test rules grapevine.test.yml` tries each of them.
groups:
  - name: grapevine
    rules:
      - alert: GrapevineSplit
        expr: |
          max by (job, cluster) (grapevine_gossip_view_hash{of="members"})
            != min by (job, cluster) (grapevine_gossip_view_hash{of="members"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Nodes of cluster {{ $labels.cluster }} disagree about who its members are
          description: >-
            Some nodes cannot reach each other, and their /lookup lists other producers.
            Compare grapevine_gossip_members of the nodes, then look at the network between them.

      - alert: GrapevineTopicsDisagree
        expr: |
          max by (job, cluster) (grapevine_gossip_view_hash{of="topics"})
            != min by (job, cluster) (grapevine_gossip_view_hash{of="topics"})
            and min by (job, cluster) (changes(grapevine_gossip_view_hash{of="topics"}[10m])) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Nodes of cluster {{ $labels.cluster }} disagree about its topics
          description: >-
            News takes about a second, but one of the nodes has heard none for ten minutes: that with
            an old grapevine_gossip_age_seconds. The cluster page of any node shows who is behind.

      - alert: GrapevineMemberDown
        expr: max by (job) (grapevine_gossip_members{state="down"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members down: {{ $value }}"
          description: >-
            They did not say goodbye. Their messages wait on their disks until they start again;
            /members of any node names them, and POST /members/forget ends this for one that stays away.

      - alert: GrapevineMemberFlaps
        expr: |
          max by (job, member, address) (
            increase(grapevine_gossip_member_downs_total{member!="other"}[15m])
          ) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.address }} keeps going down and coming back"
          description: >-
            It crashes, hangs, or loses its network. grapevine_node_info has the host of member
            {{ $labels.member }}; its process_start_time_seconds tells whether it restarts.

      - alert: GrapevineDiskLow
        expr: grapevine_disk_low == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has less than a tenth of its disk left"
          description: >-
            Or of -max-disk-bytes. A node without room refuses publishes. grapevine_topic_disk_bytes
            tells which topic is large.

      - alert: GrapevineStorageRefuses
        expr: grapevine_storage_ok == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot store messages"
          description: /ping of the node says why, and grapevine_storage_troubles for how many topics.

      - alert: GrapevineSeedsFail
        expr: grapevine_gossip_troubles > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not reach a part of its cluster"
          description: /health/troubles of the node names the seeds, and what they do.

      - alert: GrapevineCopiesMissing
        expr: grapevine_replica_copies_missing > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has messages with fewer copies than asked for"
          description: Too few nodes are in reach, or their disks are full. /replicas of the node has the details.

      - alert: GrapevineNotReady
        expr: grapevine_ready == 0 and grapevine_draining == 0 and grapevine_storage_ok == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not ready for publishers"
          description: /health/ready of the node says why.

      - alert: GrapevineDepthGrows
        expr: |
          (grapevine_channel_depth_messages > 1000 and deriv(grapevine_channel_depth_messages[10m]) > 0)
            or (grapevine_topic_depth_messages > 1000 and deriv(grapevine_topic_depth_messages[10m]) > 0)
            or (grapevine_unnamed_depth_messages > 1000 and deriv(grapevine_unnamed_depth_messages[10m]) > 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $value }} messages wait on {{ $labels.instance }},
            topic {{ or $labels.topic "(unnamed)" }}, channel {{ or $labels.channel "(none)" }},
            and more come than go
          description: >-
            Consumers are missing, paused or too slow: see grapevine_channel_consumers,
            grapevine_channel_paused and grapevine_channel_timeouts_total.
