//! Carries out what cores ask for: datagrams, streams, name lookups and files.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use grapevine_gossip::cluster::{ClusterEvent, Output};

use super::node::{Arrival, translated};
use super::queue::{Event, Task};
use super::record::TraceTag;
use super::{End, World};
use crate::disk::{self, Write};
use crate::network::Fate;
use crate::oracle::violation;
use crate::outcome::Violation;
use crate::trace::What;

/// Bytes of a datagram beyond its payload: IP and UDP headers, and 16 bytes for encryption. The
/// nonce is already part of the envelope's header.
const DATAGRAM_OVERHEAD: usize = 28 + 16;

/// Bytes of a frame beyond its payload: its length, and 16 bytes for encryption.
const FRAME_OVERHEAD: usize = 4 + 16;

/// Time that a name server needs for an answer.
const RESOLVE: Duration = Duration::from_millis(1);

/// Longest time that a node has for its leave message; see `agent::LEAVE_MAX`.
pub(super) const LEAVE_MAX: Duration = Duration::from_millis(1_500);

/// Index that stands for a sender outside the cluster.
pub(super) const OUTSIDE: u32 = u32::MAX;

/// A datagram on its way.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) tag: TraceTag,
    pub(super) source: SocketAddr,
    /// How often the receiver had moved when the datagram was sent.
    pub(super) moves: u8,
    pub(super) bytes: Vec<u8>,
}

impl World<'_> {
    pub(super) fn perform(&mut self, from: usize, output: Output) -> Result<(), Violation> {
        let now = self.moment();
        match output {
            Output::Datagram { to, bytes } => self.send(from, to, bytes)?,
            Output::Connect { conn, to } => {
                self.oracle.views.dialed(from, now);
                self.connect(from, conn, to);
            }
            Output::Write(conn, bytes) => {
                let to = self.pipes.other_end(&self.nodes[from], conn);
                if let Some(to) = to.and_then(|to| self.nodes.get(to as usize)) {
                    let cluster = self.nodes[from].cluster.as_ref();
                    self.oracle.sent(from, to.addr(), &bytes, true, cluster, now)?;
                }
                self.count_bytes(from, bytes.len() + FRAME_OVERHEAD, true);
                self.write(from, conn, bytes);
            }
            Output::Close(conn) => self.close(from, conn),
            Output::Resolve(seed) => self.later(RESOLVE, from, Task::Resolved(seed)),
            Output::Persist(epoch) => self.begin_write(from, Write::Epoch(epoch)),
            Output::PersistPeers(peers) => self.begin_write(from, Write::Peers(peers)),
            Output::PersistCluster(id) => self.begin_write(from, Write::Cluster(id)),
            Output::Event(event) => {
                self.check_heard(from, &event)?;
                self.pairs.note(&event);
                let cluster = self.nodes[from].cluster.as_ref();
                self.oracle.event(from, &event, cluster, now)?;
                self.record_event(from, &event);
                if matches!(event, ClusterEvent::Synced | ClusterEvent::NodeIdConflict) {
                    self.broker_hears(from);
                }
                if event == ClusterEvent::Left {
                    self.end_process(from, End::Left);
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, from: usize, to: SocketAddr, bytes: Vec<u8>) -> Result<(), Violation> {
        let now = self.moment();
        let revealed = self.revealed(to, &bytes);
        let cluster = self.nodes[from].cluster.as_ref();
        self.oracle.sent(from, to, &revealed, false, cluster, now)?;
        self.stats.datagrams += 1;
        // The size is that without encryption, which the overhead includes whether there is a key
        // or not.
        let len = revealed.len();
        self.count_bytes(from, len + DATAGRAM_OVERHEAD, false);
        let tag = self.tag(from as u32);
        let target = self.index_of(to);
        self.record_send(tag, target, &bytes, false);
        let Some(to) = target else { return Ok(()) };
        let node = &self.nodes[from];
        let source = if self.network.translates(from, to) { translated(from) } else { node.addr() };
        let mut packet = Packet { tag, source, moves: self.nodes[to].moves, bytes };
        node.wire.translate(&mut packet.bytes);
        match self.network.carry(from, to, packet.bytes.len(), self.now) {
            Fate::Lost(reason) => {
                self.drop_packet(to, &packet, reason);
            }
            Fate::Arrives { after, again, damage } => {
                damage.apply(&mut packet.bytes);
                let packet = Rc::new(packet);
                let to = to as u32;
                for after in [after].into_iter().chain(again) {
                    let packet = Rc::clone(&packet);
                    self.queue.add(self.now + after, Event::Datagram { to, packet });
                }
            }
        }
        Ok(())
    }

    /// Handles a datagram that reaches its machine, unless the link was blocked meanwhile.
    pub(super) fn datagram_arrives(
        &mut self,
        to: usize,
        mut packet: Rc<Packet>,
    ) -> Result<(), Violation> {
        let node = &self.nodes[to];
        let from = packet.tag.from;
        let reason = if from != OUTSIDE && !self.network.reaches(from as usize, to) {
            Some("cut")
        } else if node.cluster.is_none() || node.moves != packet.moves {
            Some("dead")
        } else {
            None
        };
        if let Some(reason) = reason {
            self.drop_packet(to, &packet, reason);
            return Ok(());
        }
        if node.wire != WireVersion::OWN {
            node.wire.translate(&mut Rc::make_mut(&mut packet).bytes);
        }
        self.give(to, Arrival::Datagram(packet))
    }

    /// Records that a datagram does not arrive.
    pub(super) fn drop_packet(&mut self, to: usize, packet: &Packet, reason: &'static str) {
        if self.recorder.is_some() {
            let msg = self.describe(Some(to), &packet.bytes);
            let TraceTag { id, from, .. } = packet.tag;
            self.record(Some(to), What::Drop { id, from, msg, reason });
        }
    }

    pub(super) fn count_bytes(&mut self, from: usize, bytes: usize, is_stream: bool) {
        let bytes = bytes as u64;
        if is_stream {
            self.stats.stream_bytes += bytes;
        } else {
            self.stats.datagram_bytes += bytes;
        }
        self.nodes[from].bytes += bytes;
        let second = self.now / 1_000_000_000;
        if second != self.second {
            self.fill_seconds();
        }
        self.second_bytes[from] += bytes;
    }

    /// Stores the average and the busiest node of every second that is over.
    pub(super) fn fill_seconds(&mut self) {
        let now = self.now / 1_000_000_000;
        let nodes = self.nodes.len().max(1) as u64;
        while self.second < now {
            let busiest = (0..self.nodes.len()).max_by_key(|node| self.second_bytes[*node]);
            self.stats.evidence.busiest_nodes.extend(busiest);
            let bytes: u64 = self.second_bytes.iter().sum();
            let average = u32::try_from(bytes / nodes).unwrap_or(u32::MAX);
            self.stats.bytes_by_second.push(average);
            self.second += 1;
            self.second_bytes.fill(0);
        }
    }

    /// V5: no member is declared dead while unread datagrams may prove it alive.
    fn check_heard(&self, index: usize, event: &ClusterEvent) -> Result<(), Violation> {
        let unread = self.nodes[index].inbox.datagrams.len();
        match event {
            ClusterEvent::MemberDown(_) if self.is_waking && unread > 0 => {
                let what = format!("unread={unread}");
                Err(violation("V5", "judged-unheard", index, what))
            }
            _ => Ok(()),
        }
    }

    /// Begins a write to a node's disk. The write ends after the disk's latency.
    pub(super) fn begin_write(&mut self, index: usize, write: Write) {
        self.nodes[index].disk.begin(write.clone());
        self.later(self.nodes[index].disk.latency(), index, Task::Written(write));
    }

    /// Ends a write. A failed write of an epoch is retried before the epoch is announced.
    pub(super) fn written(&mut self, index: usize, write: Write) -> Result<(), Violation> {
        let node = &mut self.nodes[index];
        let is_done = node.disk.finish(self.now, &write);
        match write {
            Write::Epoch(epoch) if is_done => {
                node.epoch = epoch;
                self.oracle.node_states.persisted(index, epoch);
                self.record(Some(index), What::Persist { epoch });
                self.give(index, Arrival::Persisted(epoch))
            }
            Write::Epoch(_) => {
                node.disk.begin(write.clone());
                let pause = disk::RETRY + node.disk.latency();
                self.later(pause, index, Task::Written(write));
                Ok(())
            }
            Write::Node(_) | Write::Peers(_) | Write::Cluster(_) | Write::Names(_) => Ok(()),
        }
    }
}

/// The wire versions that a node pretends to speak. Its core always speaks those of this build.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct WireVersion(u8);

impl WireVersion {
    /// The versions of this build.
    pub(super) const OWN: Self = Self(0);

    /// Versions that only nodes with the same `version` know. This build's versions differ in the
    /// lowest bit alone, so the mask leaves that bit.
    pub(super) const fn other(version: u8) -> Self {
        Self((version % 127 + 1) << 1)
    }

    /// Changes the version of an envelope that leaves or reaches the node.
    pub(super) fn translate(self, bytes: &mut [u8]) {
        for version in bytes.iter_mut().take(1) {
            *version ^= self.0;
        }
    }
}
