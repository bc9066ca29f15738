//! The nodes that a consumer connects to, and the times of its next attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_protocol::Moment;

/// The first pause after a connection has failed or ended. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_millis(100);

/// The longest pause, unless the options have a shorter one.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// A connection that lasted this long counts as a success.
const STABLE_MIN: Duration = Duration::from_secs(10);

/// Most nodes that lookups can make a consumer connect to.
pub(crate) const NODES_MAX: usize = 10_000;

/// Nodes by their addresses.
#[derive(Debug)]
pub struct Nodes {
    nodes: BTreeMap<String, Node>,
    /// The longest pause between attempts.
    retry_max: Duration,
}

#[derive(Debug, Default)]
struct Node {
    /// Whether the user named it. It is then kept without a lookup.
    is_named: bool,
    /// The lookups whose last answer has it.
    lookups: BTreeSet<usize>,
    state: NodeState,
    /// Failed attempts in a row.
    failures: u32,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum NodeState {
    /// Connected, or connecting, since this time.
    Busy(Moment),
    /// Not connected. The next attempt is due at this time.
    Idle(Moment),
}

impl Default for NodeState {
    fn default() -> Self {
        Self::Idle(Moment::default())
    }
}

impl Nodes {
    /// `retry_max`: the longest pause between attempts.
    pub fn new(named: &[String], retry_max: Duration) -> Self {
        let node = |name: &String| (name.clone(), Node { is_named: true, ..Node::default() });
        let retry_max = retry_max.min(RETRY_MAX);
        Self { nodes: named.iter().map(node).collect(), retry_max }
    }

    /// Applies the answer of a lookup. Nodes that nothing names any more are forgotten once their
    /// connection ends.
    pub fn found(&mut self, lookup: usize, found: &[String]) {
        for node in self.nodes.values_mut() {
            node.lookups.remove(&lookup);
        }
        for name in found {
            if self.nodes.len() < NODES_MAX || self.nodes.contains_key(name) {
                self.nodes.entry(name.clone()).or_default().lookups.insert(lookup);
            }
        }
        self.nodes.retain(|_, node| node.is_wanted() || matches!(node.state, NodeState::Busy(_)));
    }

    /// Whether the user or a lookup names a node.
    pub fn is_wanted(&self, name: &str) -> bool {
        self.nodes.get(name).is_some_and(Node::is_wanted)
    }

    /// Takes the nodes to connect to now. Report the end of each to [`ended`](Self::ended).
    pub fn take_due(&mut self, now: Moment) -> Vec<String> {
        let is_due = |node: &Node| matches!(node.state, NodeState::Idle(at) if at <= now);
        let due = self.nodes.iter_mut().filter(|(_, node)| is_due(node));
        due.map(|(name, node)| {
            node.state = NodeState::Busy(now);
            name.clone()
        })
        .collect()
    }

    /// When the next attempt is due.
    pub fn next_due(&self) -> Option<Moment> {
        let due = self.nodes.values().filter_map(|node| match node.state {
            NodeState::Idle(at) => Some(at),
            NodeState::Busy(_) => None,
        });
        due.min()
    }

    /// Notes that a connection failed or ended. Returns the pause before the next attempt, if there
    /// will be one. `random`: 0 to 1, for jitter.
    pub fn ended(&mut self, name: &str, now: Moment, random: f64) -> Option<Duration> {
        let node = self.nodes.get_mut(name)?;
        if !node.is_wanted() {
            self.nodes.remove(name);
            return None;
        }
        let is_stable = matches!(node.state, NodeState::Busy(since) if now - since >= STABLE_MIN);
        node.failures = if is_stable { 1 } else { node.failures + 1 };
        let pause = RETRY_MIN.saturating_mul(1 << (node.failures - 1).min(31)).min(self.retry_max);
        // Keeps the clients of a restarted node from connecting all at once.
        let pause = pause.mul_f64(1.0 - random / 2.0);
        node.state = NodeState::Idle(now + pause);
        Some(pause)
    }
}

impl Node {
    fn is_wanted(&self) -> bool {
        self.is_named || !self.lookups.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_named_node_is_tried_for_ever_ever_more_slowly() {
        let mut nodes = Nodes::new(&names(&["a:1"]), Duration::from_secs(1));
        let mut now = Moment(1);
        let mut pauses = Vec::new();
        for _ in 0..6 {
            assert_eq!(nodes.take_due(now), ["a:1"]);
            assert!(nodes.take_due(now).is_empty() && nodes.next_due().is_none());
            pauses.push(nodes.ended("a:1", now, 0.0).unwrap().as_millis());
            now = nodes.next_due().unwrap();
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1_000, 1_000]);
        nodes.take_due(now);
        let pause = nodes.ended("a:1", now + STABLE_MIN, 1.0);
        assert_eq!(pause, Some(Duration::from_millis(50)), "it had worked");
    }

    #[test]
    fn a_node_is_kept_while_any_lookup_names_it_or_it_is_connected() {
        let mut nodes = Nodes::new(&[], Duration::from_secs(1));
        nodes.found(0, &names(&["a:1", "b:1"]));
        nodes.found(1, &names(&["a:1"]));
        assert_eq!(nodes.take_due(Moment(1)), ["a:1", "b:1"]);
        nodes.found(0, &[]);
        assert_eq!(nodes.ended("b:1", Moment(1), 0.0), None);
        assert!(nodes.ended("a:1", Moment(1), 0.0).is_some(), "the other lookup has it");
        nodes.found(1, &[]);
        assert_eq!(nodes.next_due(), None);
    }

    #[test]
    fn lookups_cannot_name_nodes_without_end() {
        let mut nodes = Nodes::new(&[], Duration::from_secs(1));
        let many: Vec<_> = (0..NODES_MAX + 5).map(|index| format!("n:{index}")).collect();
        nodes.found(0, &many);
        assert_eq!(nodes.take_due(Moment(1)).len(), NODES_MAX);
    }
}
