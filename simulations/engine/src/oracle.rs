//! Checks a run: knows what really happened, and the rules that the nodes' views must keep.
//!
//! The world reports every action to the oracle, and shows it each core after a call. Rules about
//! one node state are checked on the touched keys. Rules about all nodes are checked each
//! [`CHECK_PERIOD`](crate::world::CHECK_PERIOD).

mod node_states;
mod views;

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::{Cluster, ClusterEvent};
use grapevine_protocol::Moment;

use crate::outcome::{Stats, Violation};
use crate::plan::{Fault, Plan};
use crate::world::{Cause, End, NodeView};

use node_states::NodeStates;
use views::Views;
pub use views::rules_off;
pub(crate) use views::{Finding, Subject};

/// All checks of a run. Calls that concern only one of the two parts go to it directly.
#[derive(Debug)]
pub(crate) struct Oracle {
    pub(crate) node_states: NodeStates,
    pub(crate) views: Views,
}

impl Oracle {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { node_states: NodeStates::new(plan), views: Views::new(plan) }
    }

    /// Called when a process starts, before it writes to its node state.
    pub(crate) fn started(&mut self, node: usize, cluster: &mut Cluster, now: Moment) {
        cluster.begin_audit();
        self.node_states.started(node, cluster.catalogue());
        self.views.started(node, cluster, now);
    }

    /// A process ended.
    pub(crate) fn ended(&mut self, node: usize, now: Moment, how: End) {
        self.node_states.ended(node);
        self.views.ended(node, now, how);
    }

    /// Checks a core after a call. `touched`: the node states that the call may have changed.
    pub(crate) fn handled(
        &mut self,
        node: usize,
        cluster: &Cluster,
        touched: &[Touched],
        now: Moment,
        cause: Cause,
    ) -> Result<(), Violation> {
        self.views.traffic.handled(node, cluster, now)?;
        let left = cluster.membership().left();
        self.node_states.handled(node, cluster.catalogue(), left, touched, now, cause)?;
        self.views.handled(node, cluster, touched, now, cause)
    }

    /// Checks a datagram, or a frame of a stream, that a core sends.
    pub(crate) fn sent(
        &mut self,
        node: usize,
        to: SocketAddr,
        bytes: &[u8],
        is_stream: bool,
        cluster: Option<&Cluster>,
        now: Moment,
    ) -> Result<(), Violation> {
        self.node_states.sent(node, bytes)?;
        self.views.sent(node, to, bytes, is_stream, cluster, now)
    }

    /// Checks an event that a core reports to the rest of its node.
    pub(crate) fn event(
        &mut self,
        node: usize,
        event: &ClusterEvent,
        cluster: Option<&Cluster>,
        now: Moment,
    ) -> Result<(), Violation> {
        self.node_states.event(node, event);
        self.views.event(node, event, cluster, now)
    }

    /// A fault of the plan begins or ends.
    pub(crate) fn fault(&mut self, index: usize, fault: &Fault, begins: bool, now: Moment) {
        self.node_states.fault(fault);
        self.views.fault(index, begins, now);
    }

    /// Checks the rules about all nodes, each half second.
    pub(crate) fn check_all(
        &mut self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        self.node_states.check_all(nodes)?;
        self.views.check_all(nodes, now)
    }

    /// Makes the last checks of the run.
    pub(crate) fn finish(
        &mut self,
        nodes: &[NodeView<'_>],
        now: Moment,
        stats: &Stats,
    ) -> Result<(), Violation> {
        self.node_states.finish(nodes)?;
        self.views.finish(nodes, now, stats)
    }
}

/// A rule of `simulations/rules.md`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    id: &'static str,
    name: &'static str,
}

impl Rule {
    pub(crate) const fn new(id: &'static str, name: &'static str) -> Self {
        Self { id, name }
    }

    /// The violation of this rule at `node`.
    pub(crate) fn broken(self, node: usize, what: String) -> Violation {
        violation(self.id, self.name, node, what)
    }
}

/// A broken rule. The world fills in the time and the event.
pub(crate) fn violation(rule: &str, name: &str, node: usize, what: String) -> Violation {
    Violation {
        rule: rule.to_owned(),
        name: name.to_owned(),
        node: Some(node),
        what,
        at: Duration::ZERO,
        event: 0,
    }
}
