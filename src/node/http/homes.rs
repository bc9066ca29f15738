//! The homes of this node's topics, as its health report shows them, and the request to move one.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use grapevine_admin::health::{HomeState, Queue};
use grapevine_gossip::NodeId;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_replication::{HomeRole, MoveRefusal};

use super::topics::topic_name;
use crate::Node;
use crate::registry::Registry;
use crate::topic::Topic;

/// Most topics that a report names as this node's.
const LISTED_MAX: usize = 10_000;

/// Most troubled homes in a report. One absent node may concern all topics.
const REPORTED_MAX: usize = 100;

/// The names that `grapevine status` has for nodes. Members are listed only if a name is needed.
struct NodeNames<'a> {
    registry: &'a Registry,
    members: OnceCell<BTreeMap<NodeId, String>>,
}

impl<'a> NodeNames<'a> {
    const fn new(registry: &'a Registry) -> Self {
        Self { registry, members: OnceCell::new() }
    }

    /// Of a node that is no longer expected, only the id is known.
    fn of(&self, node: NodeId) -> String {
        let members = self.members.get_or_init(|| {
            let members = self.registry.cluster().handle().members().into_iter();
            let named = members.map(|member| {
                let record = member.record.filter(|record| record.producer.http_port > 0);
                let name = record.map(|record| record.producer.node());
                (member.node, name.unwrap_or_else(|| member.address.to_string()))
            });
            let absent = self.registry.replication().absent_nodes(self.registry.clock().moment());
            let absent = absent.into_iter().filter_map(|it| Some((it.node, it.address?)));
            named.chain(absent).collect()
        });
        members.get(&node).cloned().unwrap_or_else(|| format!("node {node}"))
    }

    fn of_all(&self, nodes: &[NodeId]) -> Vec<String> {
        nodes.iter().map(|&node| self.of(node)).collect()
    }
}

/// `POST /topic/home?topic=T&node=ID`: begins to move a home from this node to that one. It may be
/// repeated. Only the new home answers that the topic has `moved`, once it delivers.
pub(super) async fn move_home(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let topic = topic_name(&query)?;
    let to = super::replicas::node_id(&query)?;
    let executor = node.registry.executor();
    let role = executor.home_role(&topic);
    let is_next_home = to == node.registry.replication().identity().0;
    let has_claim = if is_next_home { role.is_home() } else { role == HomeRole::Follows(to) };
    if !has_claim {
        executor.move_home(&topic, to).map_err(|refusal| match refusal {
            MoveRefusal::NotHome => ApiError::bad_request("NOT_THE_HOME"),
            MoveRefusal::Moving => ApiError::unavailable("HOME_IS_MOVING"),
            MoveRefusal::Unsuited => ApiError::unavailable("NODE_TAKES_NO_HOME"),
        })?;
    }
    Ok(json(&serde_json::json!({ "moved": is_next_home && role == HomeRole::Serves })))
}

/// The reason of an error of that request.
pub(super) fn reason(code: &str) -> Option<String> {
    let reason = match code {
        "NOT_THE_HOME" => "only the home of a topic can move it; `grapevine status -json` names it",
        "HOME_IS_MOVING" => "the home is moving to another node already",
        "NODE_TAKES_NO_HOME" => {
            "that node is unknown, out of reach, leaving or short of disk space"
        }
        _ => return None,
    };
    Some(reason.to_owned())
}

/// The names of those `topics` whose home this node is. They keep their order.
pub(super) fn at_this_node(topics: &[Arc<Topic>]) -> Vec<String> {
    let own = topics.iter().filter(|topic| topic.home_role().is_home());
    own.take(LISTED_MAX).map(|topic| topic.name().to_string()).collect()
}

/// The homes that wait for a node or have gone on without one, the longest wait first.
pub(super) fn troubled(registry: &Registry) -> Vec<HomeState> {
    let names = NodeNames::new(registry);
    let now = registry.clock().moment();
    let mut reports = registry.replication().home_reports();
    // Nobody waits at a node that only knows a claim.
    reports.retain(|it| !it.missing.is_empty() || registry.existing_topic(&it.topic).is_some());
    let states = reports.into_iter().map(|report| HomeState {
        topic: report.topic.to_string(),
        seconds: report.waits_since.map_or(0, |since| now.since(since).as_secs()),
        awaited: names.of_all(&report.awaited),
        missing: names.of_all(&report.missing),
    });
    let mut states = Vec::from_iter(states.filter(HomeState::is_troubled));
    states.sort_by_key(|state| std::cmp::Reverse(state.seconds));
    states.truncate(REPORTED_MAX);
    states
}

/// The members that gossip refuses, because they are too old.
pub(super) fn older_builds(registry: &Registry) -> Vec<String> {
    NodeNames::new(registry).of_all(&registry.cluster().handle().older_nodes())
}

/// Keeps a queue from blaming consumers for messages that wait for a home, or are on their way
/// there. [`troubled`] reports that, if it takes long.
pub(super) fn excuse_consumers(queue: &mut Queue, role: HomeRole, is_draining: bool) {
    match role {
        HomeRole::NoHome => {}
        // Without replicas, a home delivers nothing while it copies its backlog to the next one.
        HomeRole::Serves if is_draining => queue.standstill = 0,
        HomeRole::Serves => {}
        HomeRole::Unknown | HomeRole::Gathers | HomeRole::StoresOnly | HomeRole::Follows(_) => {
            queue.lag = 0;
            queue.standstill = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_delivers_reports_idle_consumers() {
        let is_reported = |role, is_draining| {
            let channel = "c".to_owned();
            let mut queue = Queue {
                channel,
                waiting: 5,
                consumers: 1,
                lag: 9,
                standstill: 9,
                ..Queue::default()
            };
            excuse_consumers(&mut queue, role, is_draining);
            queue.troubles().next().is_some()
        };
        assert!(is_reported(HomeRole::NoHome, true) && is_reported(HomeRole::Serves, false));
        assert!(!is_reported(HomeRole::Serves, true));
        for role in [HomeRole::Gathers, HomeRole::StoresOnly, HomeRole::Follows(NodeId(1))] {
            assert!(!is_reported(role, false), "{role:?}");
        }
    }
}
