//! The nodes that a request about a queue leaves out, because no lookup lists them.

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

/// The consequence for a pause or a resume.
pub const FOLLOWS_LATER: &str = "and follows the cluster's pauses when it is back";

/// The consequence for all other requests.
pub const LEFT_OUT: &str = "and was left out; repeat this when it is back";
