//! Metrics of the cluster, as gossip sees it.

use grapevine_protocol::VERSION;

use super::exposition::Exposition;
use crate::ClusterLink;

/// Writes the metrics of the cluster.
pub(super) fn write(page: &mut Exposition, link: &ClusterLink) {
    let metrics = link.handle().metrics();
    let node = metrics.node.to_string();
    let cluster = metrics.cluster_name.as_str();
    let help = "Always 1. The labels are this member's id, its cluster and its version.";
    let labels = [("node", node.as_str()), ("cluster", cluster), ("version", VERSION)];
    page.metric("grapevine_node_info", help).add(&labels, 1);

    let help = "Members by state, as seen by this member, which counts as alive.";
    page.metric("grapevine_gossip_members", help).by("state", metrics.members);
    let help = "Hash of this member's view of the cluster. Members that agree have equal hashes.";
    let mut hashes = page.metric("grapevine_gossip_view_hash", help);
    for (of, hash) in [("members", metrics.members_hash), ("topics", metrics.topics_hash)] {
        hashes.add(&[("cluster", cluster), ("of", of)], hash);
    }
    let help = "Time since this member's last full sync with another member.";
    page.metric("grapevine_gossip_age_seconds", help).maybe(metrics.age.map(|it| it.as_secs_f64()));
    let help = "Seeds that refuse this member or have never answered; 1 if its gossip has stopped.";
    page.metric("grapevine_gossip_troubles", help).add(&[], link.handle().troubles().len());
    let help = "Times that a member joined or came back.";
    page.metric("grapevine_gossip_member_ups_total", help).add(&[], metrics.transitions.ups);
    let help = "Times that a member went down without leaving cleanly.";
    let mut downs = page.metric("grapevine_gossip_member_downs_total", help);
    for (member, (address, count)) in &metrics.transitions.downs {
        let member = member.to_string();
        let address = address.to_string();
        downs.add(&[("member", &member), ("address", &address)], count);
    }
    downs.add(&[("member", "other"), ("address", "")], metrics.transitions.other_downs);

    let help = "Topics known in the cluster.";
    page.metric("grapevine_lookup_topics", help).add(&[], metrics.topics);
    let help = "Requests to /lookup that are waiting for a change.";
    page.metric("grapevine_lookup_watches", help).add(&[], metrics.watches);
    let help = "Gossip packets received over UDP.";
    page.metric("grapevine_gossip_datagrams_total", help).add(&[], metrics.datagrams_in);
    let help = "Gossip events by name; see docs/internals/gossip.md.";
    page.metric("grapevine_gossip_events_total", help).by("event", metrics.counters);
}
