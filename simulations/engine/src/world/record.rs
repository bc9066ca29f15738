//! What a recorder gets. Without a recorder, this code only checks that there is none.

use grapevine_gossip::NodeId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::ClusterEvent;
use grapevine_gossip::message::{describe, describe_frame};
use rustc_hash::FxHashMap;

use super::node::Arrival;
use super::outputs::OUTSIDE;
use super::{World, key_name};
use crate::trace::{Record, What};

/// Epochs and versions that the recorder got last.
#[derive(Debug, Default)]
pub(super) struct Recorded {
    /// Of a node's own section.
    writes: FxHashMap<usize, (u64, u64)>,
    /// Of a node's copy of an owner's section.
    copies: FxHashMap<(usize, NodeId), (u64, u64)>,
}

impl Recorded {
    /// Forgets the copies of a node whose process ended.
    pub(super) fn forget(&mut self, index: usize) {
        self.copies.retain(|(node, _), _| *node != index);
    }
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

    pub(super) fn record_send(
        &mut self,
        from: usize,
        to: Option<usize>,
        id: u64,
        bytes: &[u8],
        stream: bool,
    ) {
        if self.recorder.is_some() {
            let msg = if stream { describe_frame(bytes) } else { self.describe(to, bytes) };
            let sz = bytes.len() as u32;
            let to = to.map_or(OUTSIDE, |to| to as u32);
            self.record(Some(from), What::Send { id, to, msg, sz, stream });
        }
    }

    /// The kind of a datagram to node `to`.
    pub(super) fn describe(&self, to: Option<usize>, bytes: &[u8]) -> &'static str {
        let to = to.and_then(|to| self.nodes.get(to));
        to.map_or_else(|| describe(bytes), |node| describe(&self.revealed(node.addr, bytes)))
    }

    /// Records a message that was handled.
    pub(super) fn record_arrival(&mut self, index: usize, arrival: &Arrival) {
        if self.recorder.is_none() {
            return;
        }
        let (seen, what) = match arrival {
            Arrival::Datagram(parcel) => {
                let (id, from, sz) = (parcel.id, parcel.from, parcel.bytes.len() as u32);
                let msg = self.describe(Some(index), &parcel.bytes);
                (parcel.lamport, What::Recv { id, from, msg, sz, stream: false })
            }
            Arrival::Frame { bytes, letter, .. } => {
                let (id, from, sz) = (letter.id, letter.from, bytes.len() as u32);
                let msg = describe_frame(bytes);
                (letter.lamport, What::Recv { id, from, msg, sz, stream: true })
            }
            _ => return,
        };
        let node = &mut self.nodes[index];
        node.lamport = node.lamport.max(seen) + 1;
        self.record(Some(index), what);
    }

    pub(super) fn record_event(&mut self, index: usize, event: &ClusterEvent) {
        let active = self.nodes[index].cluster.as_ref().map(|it| it.membership().active());
        let (about, to) = match event {
            ClusterEvent::MemberUp(id) if id.renew > 0 => (id.node, "renewed"),
            ClusterEvent::MemberUp(id) => (id.node, "up"),
            ClusterEvent::MemberDown(id) => (id.node, "down"),
            // A goodbye from an earlier life says nothing about a member that is back.
            ClusterEvent::MemberLeft(node) if active.is_some_and(|it| it.contains_key(node)) => {
                return;
            }
            ClusterEvent::MemberLeft(node) => (*node, "left"),
            _ => return,
        };
        let about = self.number_of(about);
        self.record(Some(index), What::Member { about, to });
    }

    pub(super) fn record_persist(&mut self, index: usize, epoch: u64) {
        self.nodes[index].epoch = epoch;
        self.record(Some(index), What::Persist { epoch });
    }

    /// Records what a node learned from an input.
    pub(super) fn record_learned(&mut self, index: usize, touched: &[Touched]) {
        if self.recorder.is_none() {
            return;
        }
        let Some(cluster) = self.nodes[index].cluster.as_ref() else { return };
        let own = cluster.catalogue().own();
        let before = self.told.writes.get(&index).copied().unwrap_or_default();
        if before != (own.epoch, own.ver) {
            let from = if before.0 == own.epoch { before.1 } else { 0 };
            let delta = own.delta_since(from, usize::MAX, usize::MAX);
            let writes = delta.into_iter().flat_map(|delta| delta.ops).map(|op| What::Write {
                key: key_name(&op.key),
                live: op.value.is_some(),
                ver: op.ver,
            });
            let writes: Vec<What> = writes.collect();
            self.told.writes.insert(index, (own.epoch, own.ver));
            for write in writes {
                self.record(Some(index), write);
            }
        }
        let Some(cluster) = self.nodes[index].cluster.as_ref() else { return };
        let me = cluster.catalogue().me();
        let mut applied = Vec::new();
        for owner in touched.iter().map(|touched| touched.owner) {
            let Some(section) = cluster.catalogue().section(owner) else { continue };
            let head = (section.epoch, section.ver);
            if owner != me
                && head.1 > 0
                && self.told.copies.insert((index, owner), head) != Some(head)
            {
                applied.push((owner, section.epoch, section.ver));
            }
        }
        for (owner, epoch, ver) in applied {
            let owner = self.number_of(owner);
            self.record(Some(index), What::Apply { owner, epoch, ver });
        }
    }

    fn number_of(&self, id: NodeId) -> u32 {
        self.oracle.views.node_of(id).map_or(OUTSIDE, |index| index as u32)
    }

    /// Fills in the figures that are known only at the end of the run.
    pub(super) fn close_stats(&mut self) {
        if let Some(brokers) = &self.brokers {
            self.stats.messages = brokers.figures();
        }
        let clusters = self.nodes.iter().filter_map(|node| node.cluster.as_ref());
        for (name, count) in clusters.flat_map(|cluster| cluster.counters()) {
            *self.stats.counters.entry(name.to_owned()).or_default() += count;
        }
    }
}
