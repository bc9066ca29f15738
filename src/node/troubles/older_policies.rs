//! Finds the nodes of release 0.3.0 that cannot read a text of policies. Such a node refuses the
//! whole text for one setting that it does not know, and keeps its earlier policies.

use grapevine_admin::words::listed;
use grapevine_broker::Policies;
use grapevine_net::sockets::host_port;

use crate::node::Node;

const OLDER_RELEASE: &str = "1.3.0+grapevine.0.3.0";

/// Most nodes that a sentence names.
const NAMED_MAX: usize = 5;

/// A sentence that names the nodes which cannot read `policies`, if there are any.
pub(crate) fn why_unreadable(node: &Node, policies: &Policies) -> Option<String> {
    if !policies.iter().any(|it| it.rules.backoff.is_some() || it.rules.throttles()) {
        return None;
    }
    let older = older_nodes(node);
    (!older.is_empty()).then(|| {
        format!(
            "release 0.3.0 cannot read policies with backoff, max_rate or max_in_flight, and is \
             still on {}",
            listed(&older, NAMED_MAX)
        )
    })
}

/// The HTTP addresses of the nodes of release 0.3.0, whether they run or not.
fn older_nodes(node: &Node) -> Vec<String> {
    let registry = &node.registry;
    let mut members = registry.cluster().handle().members();
    members.retain(|member| member.stores_messages());
    let producers = members.iter().filter_map(|member| Some(&member.record.as_ref()?.producer));
    let older = producers.filter(|producer| producer.version == OLDER_RELEASE);
    let mut names =
        Vec::from_iter(older.map(|it| host_port(&it.broadcast_address, it.http_port.into())));

    // Gossip has no record of a node that has stopped cleanly.
    let mut absent = registry.replication().lock().core.absent_nodes(registry.clock().moment());
    absent.retain(|absent| members.iter().all(|member| member.node != absent.node));
    for absent in absent {
        if let Some((name, version)) = node.peer_reports.stops().name_and_version(absent.node)
            && (version.is_empty() || version == OLDER_RELEASE)
        {
            names.push(name);
        }
    }
    names.sort_unstable();
    names
}
