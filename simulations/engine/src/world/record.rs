//! What a recorder gets. Without a recorder, this code only checks that there is none.

use grapevine_gossip::NodeId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::ClusterEvent;
use grapevine_gossip::message::{describe, describe_frame};
use grapevine_gossip::node_state::NodeState;
use rustc_hash::FxHashMap;

use super::node::{Arrival, Node};
use super::outputs::OUTSIDE;
use super::{World, key_name};
use crate::oracle::Oracle;
use crate::trace::{MemberChange, ProcessChange, Record, What};

/// Epochs and versions of a node that the recorder got last.
#[derive(Debug, Default)]
pub(super) struct Recorded {
    /// Of its own state.
    own: (u64, u64),
    /// Of its remote states, by owner. They end with the process.
    pub(super) remote_states: FxHashMap<NodeId, (u64, u64)>,
}

/// Data about a datagram or a frame for the recorder.
#[derive(Clone, Copy, Debug)]
pub(super) struct TraceTag {
    /// Number among the messages of the run.
    pub(super) id: u64,
    /// Index of the sender, or [`OUTSIDE`].
    pub(super) from: u32,
    /// The sender's Lamport time.
    lamport: u64,
}

impl World<'_> {
    /// Passes an entry to the recorder, if there is one.
    pub(super) fn record(&mut self, node: Option<usize>, what: What) {
        let Some(recorder) = self.recorder.as_deref_mut() else { return };
        recorder.record(&Record {
            i: self.stats.events,
            t: self.now,
            n: node.map(|node| node as u32),
            lamport: node.and_then(|at| self.nodes.get(at)).map_or(0, |node| node.lamport),
            what,
            h: self.hash,
        });
    }

    pub(super) fn record_timer(&mut self, index: usize) {
        if self.recorder.is_some() {
            self.nodes[index].lamport += 1;
            self.record(Some(index), What::Timer);
        }
    }

    /// Records that the state of a node's process changes.
    pub(super) fn record_process(&mut self, index: usize, to: ProcessChange) {
        self.record(Some(index), What::Process { to, epoch: self.nodes[index].epoch });
    }

    /// Numbers a new message of `from`.
    pub(super) fn tag(&mut self, from: u32) -> TraceTag {
        self.messages += 1;
        let lamport = self.nodes.get(from as usize).map_or(0, |node| node.lamport);
        TraceTag { id: self.messages, from, lamport }
    }

    pub(super) fn record_send(
        &mut self,
        tag: TraceTag,
        to: Option<usize>,
        bytes: &[u8],
        stream: bool,
    ) {
        if self.recorder.is_some() {
            let msg = if stream { describe_frame(bytes) } else { self.describe(to, bytes) };
            let id = tag.id;
            let sz = bytes.len() as u32;
            let to = to.map_or(OUTSIDE, |to| to as u32);
            self.record(Some(tag.from as usize), What::Send { id, to, msg, sz, stream });
        }
    }

    /// The kind of a datagram to node `to`.
    pub(super) fn describe(&self, to: Option<usize>, bytes: &[u8]) -> &'static str {
        let to = to.and_then(|to| self.nodes.get(to));
        to.map_or_else(|| describe(bytes), |node| describe(&self.revealed(node.addr(), bytes)))
    }

    /// Records a message that was handled.
    pub(super) fn record_arrival(&mut self, index: usize, arrival: &Arrival) {
        if self.recorder.is_none() {
            return;
        }
        let (TraceTag { id, from, lamport }, bytes, stream) = match arrival {
            Arrival::Datagram(packet) => (packet.tag, &packet.bytes, false),
            Arrival::Frame { bytes, tag, .. } => (*tag, bytes, true),
            _ => return,
        };
        let msg = if stream { describe_frame(bytes) } else { self.describe(Some(index), bytes) };
        let node = &mut self.nodes[index];
        node.lamport = node.lamport.max(lamport) + 1;
        self.record(Some(index), What::Recv { id, from, msg, sz: bytes.len() as u32, stream });
    }

    pub(super) fn record_event(&mut self, index: usize, event: &ClusterEvent) {
        let active = self.nodes[index].cluster.as_ref().map(|it| it.membership().active());
        let (about, to) = match event {
            ClusterEvent::MemberUp(id) if id.renew > 0 => (id.node, MemberChange::Renewed),
            ClusterEvent::MemberUp(id) => (id.node, MemberChange::Up),
            ClusterEvent::MemberDown(id) => (id.node, MemberChange::Down),
            // A leave message from an earlier incarnation says nothing about a member that is back.
            ClusterEvent::MemberLeft(node) if active.is_some_and(|it| it.contains_key(node)) => {
                return;
            }
            ClusterEvent::MemberLeft(node) => (*node, MemberChange::Left),
            _ => return,
        };
        let about = number_of(&self.oracle, about);
        self.record(Some(index), What::Member { about, to });
    }

    /// Records what a node learned from an input.
    pub(super) fn record_learned(&mut self, index: usize, touched: &[Touched]) {
        if self.recorder.is_none() {
            return;
        }
        let Node { cluster: Some(cluster), recorded, .. } = &mut self.nodes[index] else { return };
        let catalogue = cluster.catalogue();
        let mut learned = Vec::new();
        let own = catalogue.own();
        let before = std::mem::replace(&mut recorded.own, (own.epoch, own.ver));
        if before != recorded.own {
            let from = if before.0 == own.epoch { before.1 } else { 0 };
            let delta = own.delta_since(from, usize::MAX, usize::MAX);
            learned.extend(delta.into_iter().flat_map(|delta| delta.ops).map(|op| What::Write {
                key: key_name(&op.key),
                live: op.value.is_some(),
                ver: op.ver,
            }));
        }
        for owner in touched.iter().map(|it| it.owner).filter(|owner| *owner != catalogue.me()) {
            let Some(&NodeState { epoch, ver, .. }) = catalogue.node_state(owner) else { continue };
            if ver > 0 && recorded.remote_states.insert(owner, (epoch, ver)) != Some((epoch, ver)) {
                learned.push(What::Apply { owner: number_of(&self.oracle, owner), epoch, ver });
            }
        }
        for what in learned {
            self.record(Some(index), what);
        }
    }

    /// Fills in the metrics that are known only at the end of the run.
    pub(super) fn close_stats(&mut self) {
        if let Some(brokers) = &self.brokers {
            self.stats.messages = brokers.counters();
        }
        let clusters = self.nodes.iter().filter_map(|node| node.cluster.as_ref());
        for (name, count) in clusters.flat_map(|cluster| cluster.counters()) {
            *self.stats.counters.entry(name.to_owned()).or_default() += count;
        }
    }
}

fn number_of(oracle: &Oracle, id: NodeId) -> u32 {
    oracle.views.node_of(id).map_or(OUTSIDE, |index| index as u32)
}
