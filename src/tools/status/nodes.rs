//! The table of nodes. In a large cluster, nodes that are alike share a row.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use grapevine_admin::health::NodeState;
use grapevine_admin::words::counted;
use grapevine_format::{count, lasted_briefly};

use super::cluster::NodeStatus;
use crate::table::table;

/// In a cluster with more nodes, the table is a summary.
pub(super) const NODES_MAX: usize = 15;

/// Most nodes with the same state that a summary names.
const ALIKE_MAX: usize = 3;

const HEAD: [&str; 9] = [
    "node",
    "state",
    "up for",
    "topics",
    "channels",
    "waiting",
    "in flight",
    "deferred",
    "connections",
];

/// The table; `now` in Unix seconds.
pub(super) fn text(nodes: &[NodeStatus], has_versions: bool, now: i64) -> String {
    let mut by_state = BTreeMap::<NodeState, Vec<&NodeStatus>>::new();
    for node in nodes {
        by_state.entry(node.state).or_default().push(node);
    }
    let mut head = HEAD.map(str::to_owned).to_vec();
    head.extend(has_versions.then(|| "version".to_owned()));
    let mut rows = vec![head];
    let is_large = nodes.len() > NODES_MAX;
    if !is_large && !by_state.iter().any(|(state, alike)| are_many_silent(*state, alike)) {
        rows.extend(nodes.iter().map(|node| row(node, has_versions, now)));
        return table(&rows, is_number);
    }

    for (state, mut alike) in by_state {
        alike.sort_by_key(|node| Reverse(node.depth));
        let named = match state {
            // Their problem names them, and they have no numbers.
            _ if are_many_silent(state, &alike) => 0,
            _ if !is_large || alike.len() <= ALIKE_MAX => alike.len(),
            NodeState::Ok => alike[..ALIKE_MAX].iter().filter(|node| node.depth > 0).count(),
            _ => ALIKE_MAX,
        };
        let (named, others) = alike.split_at(named);
        rows.extend(named.iter().map(|node| row(node, has_versions, now)));
        if !others.is_empty() {
            let noun = if named.is_empty() { "node" } else { "more node" };
            rows.push(shared_row(counted(others.len(), noun), state, others));
        }
    }
    table(&rows, is_number) + "`grapevine members` and -json list each node.\n"
}

fn is_number(column: usize) -> bool {
    (2..HEAD.len()).contains(&column)
}

fn are_many_silent(state: NodeState, alike: &[&NodeStatus]) -> bool {
    matches!(state, NodeState::Down | NodeState::NoAnswer) && alike.len() > ALIKE_MAX
}

fn row(node: &NodeStatus, has_versions: bool, now: i64) -> Vec<String> {
    let known = |text: String| if node.is_counted { text } else { "-".to_owned() };
    let mut row = vec![node.node.clone(), node.state.words().to_owned()];
    row.push(known(lasted_briefly(now - node.start_time)));
    row.extend([node.topics, node.channels].map(count).map(known));
    row.extend([node.depth, node.in_flight, node.deferred, node.clients].map(count).map(known));
    row.extend(has_versions.then(|| node.version.clone()));
    // What a node says about itself stands among the problems and the notices.
    let is_told = matches!(
        node.state,
        NodeState::Ok
            | NodeState::Draining
            | NodeState::Unwell
            | NodeState::CutOff
            | NodeState::Starting
    );
    row.push(if is_told { String::new() } else { node.reason.clone() });
    row
}

/// The sums of `nodes`. Topics and channels have none, because nodes have the same ones.
fn shared_row(name: String, state: NodeState, nodes: &[&NodeStatus]) -> Vec<String> {
    let counted = Vec::from_iter(nodes.iter().filter(|node| node.is_counted));
    let sum = |number: fn(&NodeStatus) -> i64| match counted.is_empty() {
        true => "-".to_owned(),
        false => count(counted.iter().map(|node| number(node)).sum::<i64>()),
    };
    let mut row = vec![name, state.words().to_owned()];
    row.extend(["-"; 3].map(str::to_owned));
    row.extend([sum(|it| it.depth), sum(|it| it.in_flight), sum(|it| it.deferred)]);
    row.push(sum(|it| it.clients));
    row
}
