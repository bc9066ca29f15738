//! One node: its process, its disk, its clocks and its inbox.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::rc::Rc;

use grapevine_gossip::cluster::{Cluster, ConnId};
use grapevine_gossip::view::Rows;
use grapevine_gossip::{NodeId, Producer, ProducerId};

use super::NodeView;
use super::clock::{
    Clock, WALL_OFF_MS_MAX, WALL_OFF_REPLICATED_MS_MAX, WALL_OFF_WITH_HOMES_MS_MAX,
    WALL_OFF_WITH_SERVICES_MS_MAX, WALL_SHIFT_REPLICATED_MS,
};
use super::outputs::{Packet, WireVersion};
use super::record::{Recorded, TraceTag};
use crate::disk::Disk;
use crate::plan::{DiskFate, Plan};
use crate::rng::Domain;

/// Datagrams that a socket buffers for a process that does not read.
const SOCKET_DATAGRAMS_MAX: usize = 64;

/// The address of the load balancer in front of the seeds. It passes only streams.
pub(super) const BALANCER: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 4162));

/// Something that reaches a process.
#[derive(Debug)]
pub(super) enum Arrival {
    Datagram(Rc<Packet>),
    Accepted(ConnId, SocketAddr),
    Connected(ConnId),
    Frame { conn: ConnId, bytes: Vec<u8>, tag: TraceTag },
    Closed { conn: ConnId, is_refused: bool },
    Resolved(usize),
    Persisted(u64),
    Moved(SocketAddr),
}

/// Inputs that wait for a process that is paused or busy.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) datagrams: VecDeque<Rc<Packet>>,
    pub(super) others: VecDeque<Arrival>,
}

impl Inbox {
    pub(super) fn is_empty(&self) -> bool {
        self.datagrams.is_empty() && self.others.is_empty()
    }

    /// Adds `arrival`. Returns a datagram that the socket buffer cannot take.
    pub(super) fn add(&mut self, arrival: Arrival) -> Option<Rc<Packet>> {
        match arrival {
            Arrival::Datagram(packet) if self.datagrams.len() >= SOCKET_DATAGRAMS_MAX => {
                return Some(packet);
            }
            Arrival::Datagram(packet) => self.datagrams.push_back(packet),
            other => self.others.push_back(other),
        }
        None
    }
}

/// A topic, or a channel of a topic, that clients of a node created.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Name {
    /// Number of the topic; those of a burst of topics begin at [`Name::BURST`].
    pub(super) topic: u32,
    /// Number of the channel; the ephemeral ones of churn begin at [`Name::EPHEMERAL`].
    pub(super) channel: Option<u32>,
}

impl Name {
    /// First number of the topics of a burst.
    pub(super) const BURST: u32 = 1 << 24;

    /// First number of the ephemeral channels of churn.
    pub(super) const EPHEMERAL: u32 = 1 << 24;

    pub(super) fn topic_name(self) -> String {
        match self.topic.checked_sub(Self::BURST) {
            Some(number) => format!("n{number:03}"),
            None => super::topic_name(self.topic as usize),
        }
    }

    /// Whether it is an ephemeral channel. All channels of a burst are.
    pub(super) fn is_ephemeral(self) -> bool {
        self.channel.is_some_and(|it| self.topic >= Self::BURST || it >= Self::EPHEMERAL)
    }

    pub(super) fn channel_name(self) -> Option<String> {
        let suffix = if self.is_ephemeral() { "#ephemeral" } else { "" };
        self.channel.map(|channel| format!("c{}{suffix}", channel % Self::EPHEMERAL))
    }
}

/// The topics and channels of one nsqd.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) items: BTreeSet<Name>,
    /// Changes of `items`, for backups: time, item, and whether it was created.
    log: Vec<(u64, Name, bool)>,
}

impl Inventory {
    /// Notes one topic or channel that was created or deleted.
    pub(super) fn note(&mut self, now: u64, name: Name, is_created: bool) {
        let changed = if is_created { self.items.insert(name) } else { self.items.remove(&name) };
        if changed {
            self.log.push((now, name, is_created));
        }
    }

    /// Notes a client's change. A channel needs its topic, and ends with it.
    pub(super) fn change(&mut self, now: u64, name: Name, is_created: bool) {
        self.note(now, name, is_created);
        if is_created {
            self.note(now, Name { channel: None, ..name }, true);
        } else if name.channel.is_none() {
            let channels = self.items.iter().filter(|other| other.topic == name.topic);
            for channel in Vec::from_iter(channels.copied()) {
                self.note(now, channel, false);
            }
        }
    }

    /// The topics and channels at `then`.
    pub(super) fn at(&self, then: u64) -> BTreeSet<Name> {
        let mut past = Self::default();
        for &(at, name, is_created) in self.log.iter().take_while(|(at, ..)| *at <= then) {
            past.note(at, name, is_created);
        }
        past.items
    }
}

/// A stock nsqd that registers at a node by nsqlookupd's TCP protocol.
#[derive(Debug, Default)]
pub(super) struct Foreign {
    /// Its id at the node's registrar, while it is connected.
    pub(super) producer: Option<ProducerId>,
    /// Its topics and channels.
    pub(super) inventory: Inventory,
}

/// One node.
#[derive(Debug, Default)]
pub(super) struct Node {
    index: usize,
    pub(super) id: NodeId,
    pub(super) cluster: Option<Cluster>,
    /// What its process answers lookups from. `None`: it rebuilds each answer.
    pub(super) rows: Option<Rows>,
    /// Grows with each start and each end, so that a later process ignores events of an earlier
    /// one.
    pub(super) incarnation: u32,
    /// Epoch of its process.
    pub(super) epoch: u64,
    /// Number of starts so far.
    pub(super) starts: u32,
    /// The process has started but does not gossip yet.
    pub(super) is_booting: bool,
    /// The node leaves.
    pub(super) is_leaving: bool,
    /// The node has left and is not started again.
    pub(super) has_left: bool,
    /// The machine is being removed, or the one that replaces it has not started yet.
    pub(super) is_being_replaced: bool,
    /// Number of the machines that this place has had under other names.
    pub(super) machine: u32,
    /// The node lost power, so its kernel does not answer either.
    pub(super) is_powered_off: bool,
    /// The node does not belong to the simulated cluster.
    pub(super) is_stranger: bool,
    /// It is a stranger whose cluster has the same name, but another id and other seeds.
    pub(super) is_in_other_cluster: bool,
    /// By seed: the answer that the machine had when the DNS answers became stale.
    pub(super) cached_answers: Option<Vec<Option<SocketAddr>>>,
    /// What a fault does to the disk before the next start.
    pub(super) fate: Option<DiskFate>,
    pub(super) moves: u8,
    pub(super) disk: Disk,
    pub(super) clock: Clock,
    /// Time of the earliest wake on the queue. `u64::MAX`: there is none.
    pub(super) armed_at: u64,
    /// Number of active pauses.
    pub(super) pauses: u32,
    /// When the last of them has ended, or 0. Nobody looks at the lists of a frozen node.
    pub(super) resumed_at: u64,
    /// Time that each input takes, in ns.
    pub(super) slow: Option<u64>,
    pub(super) busy_until: u64,
    pub(super) resume_at: Option<u64>,
    pub(super) inbox: Inbox,
    /// The pipe and the side of each stream.
    pub(super) conns: BTreeMap<ConnId, (u32, u8)>,
    pub(super) accepted: u64,
    /// The version of the wire format that the node speaks.
    pub(super) wire: WireVersion,
    /// Topics and channels that the node's nsqd has on disk.
    pub(super) inventory: Inventory,
    pub(super) foreign: Vec<Foreign>,
    pub(super) lamport: u64,
    pub(super) recorded: Recorded,
    /// Bytes sent since the last sample.
    pub(super) bytes: u64,
}

impl Node {
    pub(super) fn new(plan: &Plan, index: usize) -> Self {
        let off_ms_max = if plan.has_homes() {
            WALL_OFF_WITH_HOMES_MS_MAX
        } else if plan.is_replicated() {
            WALL_OFF_REPLICATED_MS_MAX
        } else if plan.broker.as_ref().is_some_and(|broker| broker.has_services()) {
            WALL_OFF_WITH_SERVICES_MS_MAX
        } else {
            WALL_OFF_MS_MAX
        };
        let mut clock =
            Clock::new(Domain::new(plan.seed, "clock").draw(&[index as u64]), off_ms_max);
        if plan.is_replicated() {
            clock.jump(WALL_SHIFT_REPLICATED_MS);
        }
        Self {
            index,
            is_stranger: plan.strangers.contains(&index),
            clock,
            armed_at: u64::MAX,
            foreign: (0..plan.workload.foreign).map(|_| Foreign::default()).collect(),
            ..Self::default()
        }
    }

    /// Its address, which changes with each move.
    pub(super) fn addr(&self) -> SocketAddr {
        let [high, low] = u16::try_from(self.index).unwrap_or(u16::MAX).to_be_bytes();
        SocketAddr::from(([10, self.moves, high, low], 4162))
    }

    /// The record of its own nsqd.
    pub(super) fn nsqd(&self) -> Producer {
        let version = grapevine_protocol::VERSION.to_owned();
        let first = Producer { version, ..super::producer(self.index, 0) };
        if self.machine == 0 {
            return first;
        }
        let hostname = format!("{}-{}", first.hostname, self.machine);
        Producer { broadcast_address: format!("{hostname}.example"), hostname, ..first }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pauses > 0
    }

    /// Whether the process runs and is not paused.
    pub(super) fn is_up(&self) -> bool {
        self.cluster.is_some() && !self.is_paused()
    }

    pub(super) fn is_wake_due(&self, now: u64) -> bool {
        let wake = self.cluster.as_ref().and_then(Cluster::next_wake);
        wake.is_some_and(|moment| moment <= self.clock.local(now))
    }

    pub(super) fn view(&self) -> NodeView<'_> {
        NodeView { cluster: self.cluster.as_ref(), is_paused: self.is_paused(), addr: self.addr() }
    }
}

/// Source address of a node behind address translation. No datagram reaches a node there.
pub(super) fn translated(index: usize) -> SocketAddr {
    let [high, low] = u16::try_from(index).unwrap_or(u16::MAX).to_be_bytes();
    SocketAddr::from(([100, 64, high, low], 40_000))
}

/// The node that has, or had, this address.
pub(crate) fn index_of(addr: SocketAddr) -> Option<usize> {
    match addr {
        SocketAddr::V4(addr) => match addr.ip().octets() {
            [10, _, high, low] => Some(usize::from(u16::from_be_bytes([high, low]))),
            _ => None,
        },
        SocketAddr::V6(_) => None,
    }
}
