//! Metrics of copies on other nodes.

use grapevine_replication::Role;

use super::exposition::Exposition;
use crate::node::Registry;

/// Writes the metrics of copies, if this node has anything to do with copies.
pub(super) fn write(page: &mut Exposition, registry: &Registry) {
    let replication = &registry.replication;
    if !replication.is_active() {
        return;
    }
    let help = "Publishes by the copies of their messages when they were acknowledged.";
    let results = ["replicated", "degraded", "refused"].into_iter().zip(replication.outcomes());
    page.metric("grapevine_replica_publishes_total", help).by("result", results);
    let help = "Messages served here that are on fewer nodes than asked for.";
    let missing = replication.messages_short_of_copies();
    page.metric("grapevine_replica_copies_missing", help).add(&[], missing);
    let (figures, behind) = replication.figures();
    let help = "Bytes of messages served here that a member is to have and lacks.";
    let mut behind_bytes = page.metric("grapevine_replica_behind_bytes", help);
    for (member, bytes) in behind {
        behind_bytes.add(&[("member", member.to_string().as_str())], bytes);
    }
    let help = "Bytes sent to make new copies.";
    page.metric("grapevine_replica_repair_bytes_total", help).add(&[], figures.repair_bytes);
    let help = "Parts of topics that this node serves after another one, by reason.";
    let reasons = [
        ("gone", figures.claimed_from_gone),
        ("request", figures.claimed_as_told),
        ("handed_over", figures.handed_over),
    ];
    page.metric("grapevine_replica_takeovers_total", help).by("reason", reasons);
    let help = "Parts of topics that are here, by what this node does with them.";
    let reports = replication.report();
    let serving = reports.iter().filter(|report| report.role == Role::Serving).count() as u64;
    let roles = [("serving", serving), ("holder", reports.len() as u64 - serving)];
    page.metric("grapevine_replica_chapters", help).by("role", roles);
}
