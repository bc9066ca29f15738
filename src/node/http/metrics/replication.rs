//! Metrics of replicas on other nodes.

use grapevine_executor::PublishOutcome;
use grapevine_replication::Role;

use super::exposition::Exposition;
use crate::Registry;

/// Writes the metrics of replicas, if this node takes part in replication.
pub(super) fn write(page: &mut Exposition, registry: &Registry) {
    let replication = registry.replication();
    if !replication.is_active() {
        return;
    }
    let help = "Publishes by how well they were replicated when they were answered.";
    let outcomes = replication.outcomes();
    let results = [
        ("replicated", outcomes.get(PublishOutcome::Replicated)),
        ("degraded", outcomes.get(PublishOutcome::Degraded)),
        ("refused", outcomes.get(PublishOutcome::Refused)),
    ];
    page.metric("grapevine_replica_publishes_total", help).by("result", results);
    let help = "Under-replicated messages that this node serves.";
    let missing = replication.under_replicated_messages();
    page.metric("grapevine_replica_copies_missing", help).add(&[], missing);
    let (metrics, behind) = replication.metrics();
    let help = "Replication lag: bytes served by this node that a member still has to receive.";
    let mut behind_bytes = page.metric("grapevine_replica_behind_bytes", help);
    for (member, bytes) in behind {
        behind_bytes.add(&[("member", member.to_string().as_str())], bytes);
    }
    let help = "Bytes sent to restore missing replicas.";
    page.metric("grapevine_replica_repair_bytes_total", help).add(&[], metrics.repair_bytes);
    let help = "Unfinished messages that are damaged in this node's replicas.";
    page.metric("grapevine_replica_damaged_messages", help).add(&[], replication.damage().messages);
    let help = "Damaged messages that were repaired from another replica.";
    page.metric("grapevine_replica_repaired_messages_total", help)
        .add(&[], metrics.repaired_messages);
    let help = "Unfinished messages that were damaged in all their replicas.";
    page.metric("grapevine_replica_lost_messages_total", help).add(&[], metrics.lost_messages);
    let help = "Replicas that differed from another one, as after the restore of a snapshot.";
    page.metric("grapevine_replica_diverged_total", help).add(&[], metrics.diverged);
    let help = "Messages that reached a home after it had delivered without their node.";
    page.metric("grapevine_late_messages_total", help).add(&[], metrics.late_messages);
    let scrub = replication.executor_state().scrub_metrics();
    let help = "Bytes of replicas that the scrub has checked.";
    page.metric("grapevine_replica_scrubbed_bytes_total", help).add(&[], scrub.bytes);
    let help = "Complete passes of the scrub over all replicas of this node.";
    page.metric("grapevine_replica_scrubs_total", help).add(&[], scrub.passes);
    let help = "Failovers and handovers of chapters to this node, by reason.";
    let reasons = [
        ("gone", metrics.failovers),
        ("request", metrics.requested_failovers),
        ("handed_over", metrics.handovers),
    ];
    page.metric("grapevine_replica_takeovers_total", help).by("reason", reasons);
    let help = "Chapters (replicated logs) on this node, by its role in them.";
    let reports = replication.report();
    let serving = reports.iter().filter(|report| report.role == Role::Primary).count() as u64;
    let roles = [("serving", serving), ("holder", reports.len() as u64 - serving)];
    page.metric("grapevine_replica_chapters", help).by("role", roles);
}
