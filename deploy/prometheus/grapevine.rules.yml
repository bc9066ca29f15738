# Alerts for the metrics in docs/metrics.md. Load them with `rule_files` of prometheus.yml.
# grapevine_troubles has the problems that `grapevine status` and the web admin report, as each node sees them.
# `promtool test rules grapevine.test.yml` tests each alert.
groups:
  - name: grapevine
    rules:
      - alert: GrapevineSplit
        expr: |
          max by (job, namespace, cluster) (grapevine_gossip_view_hash{of="members"})
            != min by (job, namespace, cluster) (grapevine_gossip_view_hash{of="members"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Nodes of cluster {{ $labels.cluster }} disagree about who its members are
          description: >-
            This is probably a network partition, and /lookup lists different producers on each side.
            Compare grapevine_gossip_members across the nodes, then check the network between them.

      - alert: GrapevineTopicsDisagree
        expr: |
          max by (job, namespace, cluster) (grapevine_gossip_view_hash{of="topics"})
            != min by (job, namespace, cluster) (grapevine_gossip_view_hash{of="topics"})
            and min by (job, namespace, cluster) (changes(grapevine_gossip_view_hash{of="topics"}[10m])) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Nodes of cluster {{ $labels.cluster }} disagree about its topics
          description: >-
            Updates normally spread in about a second, but one node has received none for ten minutes. Look for
            a high grapevine_gossip_age_seconds. The admin of any node shows which node is behind.

      - alert: GrapevineMemberDown
        expr: max by (job, namespace) (grapevine_troubles{kind="down"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members down: {{ $value }}"
          description: >-
            They stopped answering without leaving the cluster. Messages without a replica wait on their disks.
            `grapevine status` names them, and `grapevine members forget` removes one that will not return.

      - alert: GrapevineNodeMissing
        expr: max by (job, namespace) (grapevine_troubles{kind="missing"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Nodes that were stopped and have not returned: {{ $value }}"
          description: >-
            `grapevine status` names them. Start them, or remove them with `grapevine members forget`.

      - alert: GrapevineStoppedWithMessages
        expr: max by (job, namespace) (grapevine_troubles{kind="stopped"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Stopped nodes with messages that no other node has: {{ $value }}"
          description: >-
            `grapevine status` names them. Start them with their data, or give the messages up with
            `grapevine members forget`.

      # A failed scrape gives only `up`. A pod keeps its name when its address changes; other targets match by job.
      - alert: GrapevineTargetDown
        expr: up == 0 and on (job, namespace, pod) last_over_time(grapevine_gossip_members[1d])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          description: >-
            The node is stopped, cannot start, or is unreachable. Read its log, or remove it from the targets.

      - alert: GrapevineAllGone
        expr: |
          count by (job, namespace) (last_over_time(grapevine_gossip_members[1h]))
            unless count by (job, namespace) (grapevine_gossip_members)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No node of {{ $labels.job }} answers Prometheus
          description: All nodes are down or have left the targets, so no other alert of this cluster can fire.

      - alert: GrapevineKeepsRestarting
        expr: |
          grapevine_troubles{kind="crashes"}
            or on (job, namespace, instance) (
              changes(process_start_time_seconds[15m]) > 3 and on (job, namespace, instance) grapevine_gossip_members
            )
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: Read the end of its log before each start, and check its memory limit and its probes.

      - alert: GrapevineMemberFlaps
        expr: |
          max by (job, namespace, member, address) (
            increase(grapevine_gossip_member_downs_total{member!="other"}[15m])
          ) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.address }} keeps going down and coming back"
          description: >-
            It crashes, hangs, or loses its network. grapevine_node_info has the host of member
            {{ $labels.member }}; its process_start_time_seconds shows whether it restarts.

      - alert: GrapevineDiskLow
        expr: grapevine_troubles{kind="disk_low"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has less than a tenth of its disk space left"
          description: >-
            The limit is the size of the disk or -max-disk-bytes. A node without disk space refuses publishes.
            grapevine_topic_disk_bytes shows which topics are large.

      - alert: GrapevineStorageRefuses
        expr: grapevine_troubles{kind=~"storage|disk_bound|too_few_nodes|all_draining"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot store messages"
          description: "`grapevine status` says why: {{ $labels.kind }}."

      - alert: GrapevineCertificateExpires
        expr: grapevine_troubles{kind="certificate"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} or its CA must be renewed
          description: "`grapevine status` and the log say which one, and when it expires."

      # Scrapes fail once the certificate has expired, so this takes the last value of each current target.
      - alert: GrapevineCertificateExpired
        expr: |
          last_over_time(grapevine_certificate_expiry_timestamp_seconds[1d]) < time()
            and on (job, namespace, instance) up
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The certificate of {{ $labels.instance }} or its CA has expired
          description: Clients cannot connect. Replace the files; nodes reload them without a restart.

      - alert: GrapevineSeedsFail
        expr: grapevine_troubles{kind=~"seeds|other_cluster|wrong_key|gave_up"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach part of its cluster"
          description: "`grapevine status` names the seeds and why they fail."

      - alert: GrapevineLookupFull
        expr: grapevine_troubles{kind="lookup_full"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reports too many registrations"
          description: Consumers do not find some topics. `grapevine status` names the limit.

      - alert: GrapevineBadNetwork
        expr: grapevine_troubles{kind=~"network|link"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has network problems with some members"
          description: "`grapevine status` names the member and the cause: UDP, an address, or the MTU."

      - alert: GrapevineCopiesMissing
        expr: grapevine_troubles{kind=~"copies|alone"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has under-replicated messages"
          description: Too few nodes are reachable, or their disks are full. GET /replicas on the node has the details.

      - alert: GrapevineReplicasDiffer
        expr: |
          max by (job, namespace) (grapevine_default_replicas)
            != min by (job, namespace) (grapevine_default_replicas)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Nodes of {{ $labels.job }} have different settings for replicas
          description: Compare grapevine_default_replicas across the nodes. `grapevine status` names the topics.

      - alert: GrapevineReplicaDamaged
        expr: grapevine_troubles{kind="damaged"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has damaged messages that it cannot repair yet"
          description: Start the nodes with the other replicas, and check the disk of this one.

      - alert: GrapevineHomeWaits
        expr: max by (job, namespace, topic) (grapevine_troubles{kind="home_waits"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Publishes or channels of {{ $labels.topic }} wait for a node"
          description: >-
            The topic's home needs the answer or the backlog of another node. `grapevine status` names it.

      - alert: GrapevineOrderAtRisk
        expr: max by (job, namespace, kind) (grapevine_troubles{kind=~"home_incomplete|older_build"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "in_order and once do not cover all nodes: {{ $labels.kind }}"
          description: >-
            `grapevine status` names the node. Bring it back or forget it if it is away, and upgrade an older build.

      - alert: GrapevineNotReady
        expr: grapevine_ready == 0 and grapevine_draining == 0 and grapevine_storage_ok == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not ready for publishers"
          description: GET /health/ready on the node gives the reason.

      - alert: GrapevineDepthGrows
        expr: grapevine_troubles{kind=~"slow|stuck|busy_key|limit_too_low"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} is falling behind on {{ $labels.instance }}"
          description: >-
            Consumers are too slow or finish nothing, or a key or a limit holds them up. `grapevine status` says which.

      - alert: GrapevineNoConsumer
        expr: grapevine_troubles{kind=~"no_consumer|no_channel|not_asking"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} has no consumer on {{ $labels.instance }}"
          description: >-
            Messages are waiting on this node, and no consumer is ready to receive them.

      - alert: GrapevineQueueFull
        expr: grapevine_troubles{kind=~"full|overflow"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} is full on {{ $labels.instance }}"
          description: >-
            It has reached the limit of a policy, so publishes are refused or old messages are dropped.

      - alert: GrapevineMessagesExpire
        expr: grapevine_troubles{kind="expiring"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Messages of {{ $labels.topic }}/{{ $labels.channel }} expire on {{ $labels.instance }}"
          description: >-
            message_ttl drops them before a consumer has finished them. grapevine_dropped_messages_total counts them.

      - alert: GrapevineMessageFails
        expr: grapevine_troubles{kind=~"failing|blocked|isolating"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} has a failing message on {{ $labels.instance }}"
          description: >-
            A message is redelivered repeatedly, or blocks its key. `grapevine status` shows its id.
            A policy with max_attempts moves such messages to the dead letters.

      - alert: GrapevineDeadLetters
        expr: grapevine_troubles{kind="dead_letters"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} gets dead letters on {{ $labels.instance }}"
          description: >-
            `grapevine dead list` shows them, `dead return` requeues them, and `dead drop` deletes them.

      - alert: GrapevineJobsFail
        expr: max by (job, namespace, topic, channel) (grapevine_troubles{kind=~"attempts_fail|all_failing"})
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Nearly all jobs of {{ $labels.topic }}/{{ $labels.channel }} fail"
          description: >-
            Find the cause in the consumers' logs. Then `grapevine retry` and `grapevine dead return` run the jobs.

      - alert: GrapevineCertificateInvalid
        expr: grapevine_troubles{kind="certificate_invalid"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} is not valid"
          description: >-
            `grapevine status` and the log say why. Nodes reload the files without a restart.

      - alert: GrapevineClocksDiffer
        expr: |
          max by (job, namespace) (grapevine_clock_seconds - timestamp(grapevine_clock_seconds))
            - min by (job, namespace) (grapevine_clock_seconds - timestamp(grapevine_clock_seconds)) >= 2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of {{ $labels.job }} differ by {{ $value | humanizeDuration }}"
          description: >-
            `grapevine status` names the node. Synchronise the clocks, for example with NTP.

      - alert: GrapevineSafetyDiffers
        expr: count by (job, namespace) (count by (job, namespace, safety) (grapevine_safety_info)) > 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Nodes of {{ $labels.job }} have different values of -safety"
          description: >-
            Give all nodes the same value, and restart them one at a time.

      - alert: GrapevineNeedsAttention
        expr: grapevine_troubles{kind=~"held_back|other"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.kind }}"
          description: >-
            `grapevine status` explains the problem, and says what helps.
