//! Metrics of copies on other nodes.

use super::exposition::Exposition;
use crate::node::Registry;

/// Writes the metrics of copies, if this node has anything to do with copies.
pub(super) fn write(page: &mut Exposition, registry: &Registry) {
    let replication = &registry.replication;
    if !replication.is_active() {
        return;
    }
    let help = "Publishes by the copies of their messages when they were acknowledged.";
    let mut publishes = page.metric("grapevine_replica_publishes_total", help);
    for (result, count) in
        ["replicated", "degraded", "refused"].into_iter().zip(replication.outcomes())
    {
        publishes.add(&[("result", result)], count);
    }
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
    let mut takeovers = page.metric("grapevine_replica_takeovers_total", help);
    for (reason, count) in [
        ("gone", figures.claimed_from_gone),
        ("request", figures.claimed_as_told),
        ("handed_over", figures.handed_over),
    ] {
        takeovers.add(&[("reason", reason)], count);
    }
    let help = "Parts of topics that are here, by what this node does with them.";
    let reports = replication.report();
    let mut chapters = page.metric("grapevine_replica_chapters", help);
    for role in ["serving", "holder"] {
        let is_served = |report: &&grapevine_replication::Report| {
            (report.role == grapevine_replication::Role::Serving) == (role == "serving")
        };
        chapters.add(&[("role", role)], reports.iter().filter(is_served).count() as u64);
    }
}
