//! Which members a request reaches, and which expected nodes it leaves out.

use bytes::Bytes;
use grapevine_admin::health::{MissingNodes, Selection};
use grapevine_protocol::documents::Member;
use http::Method;

use crate::fan_out::{Timeout, side_by_side, split};
use crate::servers::{Servers, Unanswered};
use crate::survey;

/// The expected nodes that a view with these `members` leaves out. All members are asked, because
/// one that has joined lately does not know which nodes were stopped before.
pub async fn missing_nodes(servers: &Servers, members: &[Member]) -> MissingNodes {
    let mut heard = survey::all_nodes(Vec::new(), members);
    survey::ask(servers, &mut heard, &Selection::Troubled, Timeout::Page).await;
    // Slow nodes must not make the view look whole.
    if heard.iter().all(|one| one.report().is_none()) {
        survey::ask(servers, &mut heard, &Selection::Troubled, Timeout::Full).await;
    }
    MissingNodes::of(&heard)
}

/// An error for each of the `missing` nodes. `consequence` says what that means for the request.
pub fn errors_of(missing: &MissingNodes, consequence: &str) -> Vec<Unanswered> {
    let errors = missing.nodes().iter().map(|node| Unanswered {
        address: node.name().to_owned(),
        reason: format!("the node is {}, {consequence}", node.cause().words()),
        status: None,
    });
    errors.collect()
}

/// The HTTP addresses of those `members` that are up and have messages.
pub fn nodes_up(members: &[Member]) -> Vec<String> {
    let up = members.iter().filter(|it| !it.is_down() && it.producer.http_port > 0);
    up.map(Member::name).collect()
}

/// Those of the `nodes` that still answer, but stop and take no more changes.
pub async fn stopping_nodes(servers: &Servers, nodes: &[String]) -> Vec<String> {
    let probes = side_by_side(nodes, Timeout::Page, |node| {
        let servers = servers.clone();
        async move { servers.send(Method::GET, &node, "/health/ready", Bytes::new()).await }
    });
    let (_, failures) = split(probes.await);
    failures.into_iter().filter(Unanswered::is_stopping).map(|it| it.address).collect()
}

/// The consequence of a change that the cluster has recorded.
pub const APPLIES_LATER: &str = "and will apply the change when it is back";

/// The consequence of a replay that the cluster has recorded.
pub const REPLAYS_LATER: &str =
    "so the counts may lack its messages; they are replayed after a failover, or when it is back";

/// The consequence for a request about messages. Replicas have answered for the node, and a second
/// replay would deliver their messages twice.
pub const MESSAGES_LEFT_OUT: &str = "and was left out; other nodes answer for its replicated \
    messages, but for any others, repeat this when it is back";

/// The consequence for all other requests.
pub const LEFT_OUT: &str = "and was left out; repeat this when it is back";
