# `promtool test rules grapevine.test.yml`: each alert fires for its condition, and not before.
rule_files:
  - grapevine.rules.yml

evaluation_interval: 30s

tests:
  - name: two halves of a cluster see other members
    interval: 30s
    input_series:
      - series: grapevine_gossip_view_hash{job="g", cluster="c", instance="a", of="members"}
        values: 7+0x60
      - series: grapevine_gossip_view_hash{job="g", cluster="c", instance="b", of="members"}
        values: 7 7 8+0x60
      - series: grapevine_gossip_view_hash{job="g", cluster="other", instance="c", of="members"}
        values: 9+0x60
    promql_expr_test:
      - expr: &firing count by (alertname, cluster, member, channel) (ALERTS{alertstate="firing"})
        eval_time: 90s
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="GrapevineSplit", cluster="c"}', value: 1}

  - name: a pod cannot start at its new address, beside a pod of another program
    interval: 1m
    input_series:
      - series: grapevine_gossip_members{job="pods", pod="nsq-0", instance="a", state="alive"}
        values: 2x20
      - series: grapevine_gossip_members{job="pods", pod="nsq-1", instance="old", state="alive"}
        values: 2 2 stale
      - series: up{job="pods", pod="nsq-1", instance="new"}
        values: _ _ 0x18
      - series: up{job="pods", pod="web-0", instance="w"}
        values: 0x20
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="GrapevineTargetDown"}', value: 1}

  - name: all nodes are gone
    interval: 1m
    input_series:
      - series: grapevine_gossip_members{job="g", instance="a", state="alive"}
        values: 1 1 stale
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="GrapevineAllGone"}', value: 1}

  - name: messages are left behind or expire, nodes restart, and settings differ
    interval: 1m
    input_series:
      - series: grapevine_troubles{job="g", instance="a", kind="stopped"}
        values: 1x40
      - series: grapevine_troubles{job="g", instance="a", kind="missing"}
        values: 1x40
      - series: grapevine_troubles{job="g", instance="a", kind="expiring", topic="t", channel="c"}
        values: 1x40
      - series: grapevine_troubles{job="g", instance="a", kind="crashes"}
        values: _ _ 1x38
      - series: grapevine_gossip_members{job="g", instance="b", state="alive"}
        values: 2x40
      - series: process_start_time_seconds{job="g", instance="b"}
        values: 0+60x40
      - series: process_start_time_seconds{job="web", instance="w"}
        values: 0+60x40
      - series: grapevine_default_replicas{job="g", instance="a"}
        values: 2x40
      - series: grapevine_default_replicas{job="g", instance="b"}
        values: 1x40
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - {labels: '{alertname="GrapevineStoppedWithMessages"}', value: 1}
          - {labels: '{alertname="GrapevineNodeMissing"}', value: 1}
          - {labels: '{alertname="GrapevineMessagesExpire", channel="c"}', value: 1}
          - {labels: '{alertname="GrapevineKeepsRestarting"}', value: 2}
          - {labels: '{alertname="GrapevineReplicasDiffer"}', value: 1}

  - name: two nodes know other topics for long
    interval: 30s
    input_series:
      - series: grapevine_gossip_view_hash{job="g", cluster="c", instance="a", of="topics"}
        values: 1+1x60
      - series: grapevine_gossip_view_hash{job="g", cluster="c", instance="b", of="topics"}
        values: 1+0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="GrapevineTopicsDisagree", cluster="c"}', value: 1}

  - name: topics come and go all the time, and nodes are looked at in different moments
    interval: 30s
    input_series:
      - series: grapevine_gossip_view_hash{job="g", cluster="c", instance="a", of="topics"}
        values: 1+1x120
      - series: grapevine_gossip_view_hash{job="g", cluster="c", instance="b", of="topics"}
        values: 2+1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 60m

  - name: a member goes down again and again
    interval: 30s
    input_series:
      - series: grapevine_troubles{job="g", instance="a", kind="down"}
        values: _ 1+0x60
      - series: grapevine_gossip_member_downs_total{job="g", instance="a", member="m", address="b:4162"}
        values: 1 1 2 2 3 3 4 4+0x60
      - series: grapevine_gossip_member_downs_total{job="g", instance="a", member="n", address="c:4162"}
        values: 1 1 2 2 2+0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="GrapevineMemberFlaps", member="m"}', value: 1}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="GrapevineMemberDown"}', value: 1}
          - {labels: '{alertname="GrapevineMemberFlaps", member="m"}', value: 1}

  - name: a disk fills, then refuses
    interval: 30s
    input_series:
      - series: grapevine_troubles{job="g", instance="a", kind="disk_low"}
        values: _ 1+0x60
      - series: grapevine_troubles{job="g", instance="a", kind="storage"}
        values: _ 1+0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="GrapevineStorageRefuses"}', value: 1}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="GrapevineStorageRefuses"}', value: 1}
          - {labels: '{alertname="GrapevineDiskLow"}', value: 1}

  - name: each trouble of a queue has its time, and a pause is none
    interval: 30s
    input_series:
      - series: grapevine_troubles{instance="a", kind="full", topic="t", channel="full"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="no_consumer", topic="t", channel="no_consumer"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="failing", topic="t", channel="failing"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="slow", topic="t", channel="slow"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="dead_letters", topic="t", channel="dead_letters"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="paused", topic="t", channel="paused"}
        values: 1+0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="GrapevineQueueFull", channel="full"}', value: 1}
          - {labels: '{alertname="GrapevineDeadLetters", channel="dead_letters"}', value: 1}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GrapevineQueueFull", channel="full"}', value: 1}
          - {labels: '{alertname="GrapevineNoConsumer", channel="no_consumer"}', value: 1}
          - {labels: '{alertname="GrapevineMessageFails", channel="failing"}', value: 1}
          - {labels: '{alertname="GrapevineDepthGrows", channel="slow"}', value: 1}
          - {labels: '{alertname="GrapevineDeadLetters", channel="dead_letters"}', value: 1}

  - name: a home waits for a node, and another has gone on without one
    interval: 30s
    input_series:
      - series: grapevine_troubles{instance="a", kind="home_waits", topic="t"}
        values: 1+0x60
      - series: grapevine_troubles{instance="b", kind="home_waits", topic="t"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="home_incomplete", topic="u"}
        values: 1+0x60
      - series: grapevine_troubles{instance="a", kind="older_build"}
        values: 1+0x60
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="GrapevineHomeWaits"}', value: 1}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="GrapevineHomeWaits"}', value: 1}
          - {labels: '{alertname="GrapevineOrderAtRisk"}', value: 2}

  - interval: 1m
    input_series:
      - series: grapevine_troubles{instance="a", kind="seeds"}
        values: 1x20
      - series: grapevine_troubles{instance="a", kind="network"}
        values: 1x20
      - series: grapevine_troubles{instance="a", kind="copies"}
        values: 1x20
      - series: grapevine_troubles{instance="a", kind="damaged"}
        values: 1x20
      - series: grapevine_troubles{instance="a", kind="lookup_full"}
        values: 1x20
      - series: grapevine_ready{instance="a"}
        values: 0x20
      - series: grapevine_draining{instance="a"}
        values: 0x20
      - series: grapevine_storage_ok{instance="a"}
        values: 1x20
    alert_rule_test:
      - eval_time: 15m
        alertname: GrapevineSeedsFail
        exp_alerts:
          - exp_labels: { instance: a, kind: seeds, severity: warning }
            exp_annotations:
              summary: a cannot reach part of its cluster
              description: "`grapevine status` names the seeds and why they fail."
      - eval_time: 15m
        alertname: GrapevineLookupFull
        exp_alerts:
          - exp_labels: { instance: a, kind: lookup_full, severity: critical }
            exp_annotations:
              summary: a reports too many registrations
              description: Consumers do not find some topics. `grapevine status` names the limit.
      - eval_time: 15m
        alertname: GrapevineBadNetwork
        exp_alerts:
          - exp_labels: { instance: a, kind: network, severity: warning }
            exp_annotations:
              summary: a has network problems with some members
              description: "`grapevine status` names the member and the cause: UDP, an address, or the MTU."
      - eval_time: 15m
        alertname: GrapevineCopiesMissing
        exp_alerts:
          - exp_labels: { instance: a, kind: copies, severity: warning }
            exp_annotations:
              summary: a has under-replicated messages
              description: Too few nodes are reachable, or their disks are full. GET /replicas on the node has the details.
      - eval_time: 15m
        alertname: GrapevineReplicaDamaged
        exp_alerts:
          - exp_labels: { instance: a, kind: damaged, severity: warning }
            exp_annotations:
              summary: a has damaged messages that it cannot repair yet
              description: Start the nodes with the other replicas, and check the disk of this one.
      - eval_time: 15m
        alertname: GrapevineNotReady
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: a is not ready for publishers
              description: GET /health/ready on the node gives the reason.

  - name: a certificate expires after ten minutes, and then the scrapes fail
    interval: 1m
    input_series:
      - series: grapevine_troubles{instance="a", kind="certificate"}
        values: 1x10 stale
      - series: grapevine_certificate_expiry_timestamp_seconds{instance="a", of="certificate"}
        values: 600x10 stale
      - series: grapevine_certificate_expiry_timestamp_seconds{instance="removed", of="certificate"}
        values: 600 stale
      - series: up{instance="a"}
        values: 1x10 0x20
    alert_rule_test:
      - eval_time: 9m
        alertname: GrapevineCertificateExpires
        exp_alerts:
          - exp_labels: { instance: a, kind: certificate, severity: warning }
            exp_annotations:
              summary: The certificate of a or its CA must be renewed
              description: "`grapevine status` and the log say which one, and when it expires."
      - eval_time: 9m
        alertname: GrapevineCertificateExpired
      - eval_time: 25m
        alertname: GrapevineCertificateExpired
        exp_alerts:
          - exp_labels: { instance: a, of: certificate, severity: critical }
            exp_annotations:
              summary: The certificate of a or its CA has expired
              description: Clients cannot connect. Replace the files; nodes reload them without a restart.

  - name: a release is gone beside one of the same name in another namespace
    interval: 30s
    input_series:
      - series: grapevine_gossip_members{job="g", namespace="production"}
        values: 1x10 stale
      - series: grapevine_gossip_members{job="g", namespace="staging"}
        values: 1x60
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GrapevineAllGone"}', value: 1}

  - name: jobs fail, and nodes are set up wrongly
    interval: 30s
    input_series:
      - series: grapevine_troubles{instance="a", kind="attempts_fail"}
        values: 1x80
      - series: grapevine_troubles{instance="a", kind="certificate_invalid"}
        values: 1x80
      - series: grapevine_troubles{instance="a", kind="held_back"}
        values: 1x80
      - series: grapevine_clock_seconds{instance="a"}
        values: 0+30x80
      - series: grapevine_clock_seconds{instance="b"}
        values: 5+30x80
      - series: grapevine_safety_info{instance="a", safety="machine"}
        values: 1x80
      - series: grapevine_safety_info{instance="b", safety="power"}
        values: 1x80
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples:
          - {labels: '{alertname="GrapevineJobsFail"}', value: 1}
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - {labels: '{alertname="GrapevineJobsFail"}', value: 1}
          - {labels: '{alertname="GrapevineCertificateInvalid"}', value: 1}
          - {labels: '{alertname="GrapevineNeedsAttention"}', value: 1}
          - {labels: '{alertname="GrapevineClocksDiffer"}', value: 1}
          - {labels: '{alertname="GrapevineSafetyDiffers"}', value: 1}
