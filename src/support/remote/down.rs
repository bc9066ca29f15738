//! Which members a request reaches, and which it leaves out because they are down.

use grapevine_protocol::documents::Member;

use crate::servers::Unanswered;

/// The members that are down and may have messages, each once. `consequence` says what that means
/// for the request. Nobody knows for sure which queues they have, so all of them count.
pub fn down_nodes(members: &[Member], consequence: &str) -> Vec<Unanswered> {
    // One of several lookups may be wrong about a node.
    let is_up = |member: &Member| members.iter().any(|it| it.node == member.node && !it.is_down());
    let down = members.iter().filter(|it| it.is_down() && it.may_store_messages() && !is_up(it));
    let mut names = Vec::from_iter(down.map(Member::name));
    names.sort();
    names.dedup();
    let reason = format!("the node is down, {consequence}");
    let unanswered = |address| Unanswered { address, reason: reason.clone(), status: None };
    names.into_iter().map(unanswered).collect()
}

/// The HTTP addresses of those `members` that are up and have messages.
pub fn nodes_up(members: &[Member]) -> Vec<String> {
    let up = members.iter().filter(|it| !it.is_down() && it.producer.http_port > 0);
    up.map(Member::name).collect()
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
