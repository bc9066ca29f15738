//! Metrics of the cluster, as gossip sees it.

use grapevine_protocol::VERSION;

use super::exposition::Exposition;
use crate::node::ClusterLink;

/// Writes the metrics of the cluster.
pub(super) fn write(page: &mut Exposition, link: &ClusterLink) {
    let figures = link.handle().figures();
    let (node, cluster) = (figures.node.to_string(), figures.cluster_name.as_str());
    let help = "1; who this is: the id that other members know it by, its cluster, its version.";
    let labels = [("node", node.as_str()), ("cluster", cluster), ("version", VERSION)];
    page.metric("grapevine_node_info", help).add(&labels, 1);

    let help = "Members by state, as this one sees them; itself is alive.";
    page.metric("grapevine_gossip_members", help).by("state", figures.members);
    let help = "A hash of what this member knows. Members of a cluster agree if theirs are equal.";
    let mut hashes = page.metric("grapevine_gossip_view_hash", help);
    for (of, hash) in [("members", figures.members_hash), ("topics", figures.topics_hash)] {
        hashes.add(&[("cluster", cluster), ("of", of)], hash);
    }
    let help = "Time since this member last compared what it knows with another.";
    page.metric("grapevine_gossip_age_seconds", help).maybe(figures.age.map(|it| it.as_secs_f64()));
    let help = "Seeds that refuse this member or never answered; 1 if its gossip has stopped.";
    page.metric("grapevine_gossip_troubles", help).add(&[], link.handle().troubles().len());
    let help = "Members that came, or came back.";
    page.metric("grapevine_gossip_member_ups_total", help).add(&[], figures.moves.ups);
    let help = "How often a member went down without a goodbye.";
    let mut downs = page.metric("grapevine_gossip_member_downs_total", help);
    for (member, (address, count)) in &figures.moves.downs {
        let (member, address) = (member.to_string(), address.to_string());
        downs.add(&[("member", &member), ("address", &address)], count);
    }
    downs.add(&[("member", "other"), ("address", "")], figures.moves.other_downs);

    let help = "Topics known in the cluster.";
    page.metric("grapevine_lookup_topics", help).add(&[], figures.topics);
    let help = "Requests of /lookup that wait for a change.";
    page.metric("grapevine_lookup_watches", help).add(&[], figures.watches);
    let help = "Datagrams that came.";
    page.metric("grapevine_gossip_datagrams_total", help).add(&[], figures.datagrams_in);
    let help = "What gossip met, by the name that docs/internals.md explains.";
    page.metric("grapevine_gossip_events_total", help).by("event", figures.counters);
}
