//! One node's gossip as a state machine without I/O.
//!
//! The caller passes in events ([`Input`]) and carries out each [`Output`]. At
//! [`Cluster::next_wake`] the caller passes in [`Input::Wake`]. The core reads no clock, draws only
//! seeded random numbers, and iterates no hashed map. So a simulation runs the same code, and the
//! same seed gives the same run.
//!
//! [`Cluster`] owns the membership, the catalogue and the queue of broadcasts. The rest of its
//! state is in types with private fields, each in its own file:
//!
//! | file | what it holds |
//! |---|---|
//! | `join_rounds`, `seeds` | which addresses to call and when, and where they have led |
//! | `own_identity` | a new epoch or address that waits for the disk, and conflicts |
//! | `catch_up` | what a starting node has yet to learn |
//! | `id_state`, `seed_names` | the id of the cluster, and the names that can merge two |
//! | `sync_schedule`, `pulls` | when to compare with a member, and requests without an answer |
//! | `announcements` | the requests for the `forget_after` of members |
//! | `missing` | the silent members that this process has never heard |
//! | `envelopes` | keys, and the numbers of envelopes |
//! | `inheritance` | the wait for an heir or a witness of names |
//! | `strangers`, `refusal_log`, `stalls` | rate limits, and streams that do not finish |
//!
//! The other files have the steps that need several of these: `datagrams`, `streams`, `compare`,
//! `join`, `epochs`, `cluster_id`, `names`, `contact`, `keys`, `lookup_notes`, `versions`,
//! `periodic` and `troubles`.

mod announcements;
mod batch;
mod catch_up;
mod cluster_id;
mod compare;
mod contact;
mod datagrams;
mod envelopes;
mod epochs;
mod id_state;
mod inheritance;
mod join;
mod join_rounds;
mod keys;
mod lookup_notes;
mod missing;
mod names;
mod own_identity;
mod periodic;
mod pulls;
mod refusal_log;
mod seed_names;
mod seeds;
mod stalls;
mod strangers;
mod streams;
mod sync_schedule;
mod troubles;
mod versions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::{RngExt, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::NodeId;
use crate::audit::Touched;
use crate::broadcast_queue::BroadcastQueue;
use crate::catalogue::Catalogue;
use crate::config::Timings;
use crate::counters::COUNTERS;

use crate::identity::{ClusterId, Identity};
use crate::membership::{Change, Membership};
use crate::message::LookupNote;
use crate::registrar::{Producers, Registrar};
use announcements::RequestsForDown;
use catch_up::CatchUp;
use envelopes::Envelopes;
use id_state::IdState;
use inheritance::Inheritance;
use join_rounds::JoinRounds;
use missing::MissingMembers;
use own_identity::OwnIdentity;
use periodic::Periodic;
use pulls::Pulls;
use refusal_log::RefusalLog;
use seed_names::SeedNames;
use seeds::Seeds;
use stalls::Stalls;
use strangers::Strangers;
use streams::{ProbeAttempt, Streams};
use sync_schedule::SyncSchedule;

pub(crate) use periodic::STALL;

pub use self::contact::ALONE_AFTER;
pub use self::envelopes::PeerStreamKeys;
pub use self::seeds::{SeedFailure, SeedTrouble};
pub use self::troubles::PathTrouble;

/// Capacity that the empty output queue keeps. Only a join needs thousands.
const OUTPUTS_CAPACITY: usize = 64;

/// If more members than this come up at once, and more than an eighth of all, a partition has
/// probably healed. The node then begins fast sync, as after a start.
const MANY_CAME: usize = 8;

/// One moment on the core's clock and on the wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterTime {
    /// Monotonic time.
    pub at: Moment,
    /// Nanoseconds since 1970. Only the times at which channels were created are compared with it.
    pub wall_ns: i64,
}

/// Settings for one start of the core.
#[derive(Clone, Debug)]
pub struct Boot {
    /// This node.
    pub node: NodeId,
    /// Number of this process start: stored on disk, and greater than all earlier ones.
    pub epoch: u64,
    /// Address at which other nodes reach this node.
    pub addr: SocketAddr,
    /// Number of seeds. Only the caller knows their names.
    pub seeds: usize,
    /// Members of the last run, tried like seeds.
    pub peers: Vec<SocketAddr>,
    /// Name of the cluster.
    pub cluster_name: String,
    /// Periods and timeouts.
    pub timings: Timings,
    /// `--inactive-producer-timeout`.
    pub inactive_producer_timeout: Duration,
    /// `--tombstone-lifetime`.
    pub tombstone_lifetime: Duration,
    /// Seed of all random numbers in the core.
    pub seed: u64,
}

/// A stream between two nodes. The core numbers the streams that it opens from 0. The caller
/// numbers accepted streams from [`ConnId::ACCEPTED`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ConnId(pub u64);

impl ConnId {
    /// The first number of an accepted stream.
    pub const ACCEPTED: u64 = 1 << 63;
}

/// An event for the core.
#[derive(Debug)]
pub enum Input<'a> {
    /// A datagram arrived.
    Datagram {
        /// Source address that the network reports.
        from: SocketAddr,
        /// Payload.
        bytes: &'a [u8],
    },
    /// Another node opened a stream, from this address.
    Accepted(ConnId, SocketAddr),
    /// A stream from [`Output::Connect`] is open.
    Connected(ConnId),
    /// A frame arrived.
    Frame(ConnId, &'a [u8]),
    /// A stream began with these bytes, which are no frame. [`Input::Closed`] follows.
    Unframed(ConnId, &'a [u8]),
    /// A stream ended, or could not be opened.
    Closed {
        /// The stream.
        conn: ConnId,
        /// Whether the other machine refused the connection.
        is_refused: bool,
    },
    /// The addresses behind a seed's name; empty if the name has none yet.
    Resolved {
        /// Index of the seed.
        seed: usize,
        /// Its addresses.
        addrs: Vec<SocketAddr>,
    },
    /// The epoch is on disk.
    Persisted(u64),
    /// This node's address is gone, and other nodes reach it at this one.
    Moved(SocketAddr),
    /// The time of [`Cluster::next_wake`] has come.
    Wake,
}

/// An action for the caller.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Output {
    /// Send a datagram.
    Datagram {
        /// Destination.
        to: SocketAddr,
        /// Payload.
        bytes: Vec<u8>,
    },
    /// Open a stream.
    Connect {
        /// Its number.
        conn: ConnId,
        /// Destination.
        to: SocketAddr,
    },
    /// Send a frame.
    Write(ConnId, Vec<u8>),
    /// Close a stream after all its frames are written.
    Close(ConnId),
    /// Look up the name of a seed.
    Resolve(usize),
    /// Store this epoch on disk, then pass in [`Input::Persisted`].
    Persist(u64),
    /// Store these members for the next start.
    PersistPeers(Vec<Identity>),
    /// Store the id of the cluster for the next start.
    PersistCluster(ClusterId),
    /// Report a change of the cluster.
    Event(ClusterEvent),
}

/// A change of the cluster, for the log and the rest of the node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ClusterEvent {
    /// This node has the cluster's state, or found no other node.
    Synced,
    /// A member came, or came back.
    MemberUp(Identity),
    /// A member is down.
    MemberDown(Identity),
    /// A member left.
    MemberLeft(NodeId),
    /// This node has left.
    Left,
    /// Another process uses this node's id or address; gossip has stopped.
    NodeIdConflict,
}

/// One node's gossip.
#[derive(Debug)]
pub struct Cluster {
    membership: Membership,
    catalogue: Catalogue,
    producers: Producers,
    broadcast_queue: BroadcastQueue,
    streams: Streams,
    stalls: Stalls,
    strangers: Strangers,
    join: JoinRounds,
    catch_up: CatchUp,
    periodic: Periodic,
    seeds: Seeds,
    seed_names: SeedNames,
    /// How often this process has asked a member whether a seed's name is new.
    new_name_requests: u8,
    own_identity: OwnIdentity,
    schedule: SyncSchedule,
    pulls: Pulls,
    boot: Boot,
    id_state: IdState,
    inheritance: Inheritance,
    envelopes: Envelopes,
    refusals: RefusalLog,
    requests_for_down: RequestsForDown,
    /// The processes that were declared down because their port refused connections.
    crashed: BTreeSet<Identity>,
    missing: MissingMembers,
    /// The notes that the caller has yet to take.
    lookup_notes: Vec<LookupNote>,

    rng: Xoshiro256PlusPlus,
    outputs: VecDeque<Output>,
    counters: BTreeMap<&'static str, u64>,
    exchanged_at: Option<Moment>,

    is_stopped: bool,
}

impl Cluster {
    /// Starts a node at `now`.
    pub fn new(boot: Boot, now: ClusterTime) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(boot.seed);
        let swim_rng = Xoshiro256PlusPlus::seed_from_u64(rng.random());
        // Nodes that start together must not do their periodic work in step.
        let mut within = |period: Duration| now.at + period.mul_f64(rng.random_range(0.0..1.0));
        let next_tick = within(periodic::TICK);
        let next_digest = within(boot.timings.digest_period);
        let next_reconnect = within(boot.timings.reconnect_period);
        let envelopes = Envelopes::new(&boot.cluster_name);
        let hash_key = envelopes.codec().hash_key();
        // Drop flow and scope of IPv6, which only this host knows.
        let addr = SocketAddr::new(boot.addr.ip(), boot.addr.port());
        let me = Identity { addr, node: boot.node, epoch: boot.epoch, renew: 0 };
        let mut catalogue = Catalogue::new(boot.node, boot.epoch, &boot.timings);
        catalogue.set_tombstone_lifetime(boot.tombstone_lifetime);
        catalogue.set_digest_key(hash_key);
        let mut cluster = Self {
            membership: Membership::new(me, &boot.timings, hash_key, swim_rng),
            catalogue,
            producers: Producers::new(boot.inactive_producer_timeout),
            broadcast_queue: BroadcastQueue::default(),
            streams: Streams::default(),
            stalls: Stalls::default(),
            strangers: Strangers::default(),
            join: JoinRounds::new(&boot),
            catch_up: CatchUp::new(now.at),
            periodic: Periodic::new(now.at, next_tick, next_reconnect),
            seeds: Seeds::default(),
            seed_names: SeedNames::default(),
            new_name_requests: 0,
            own_identity: OwnIdentity::default(),
            schedule: SyncSchedule::new(now.at, next_digest),
            pulls: Pulls::default(),
            id_state: IdState::new(boot.node, now.at, boot.timings.id_draw_after),
            inheritance: Inheritance::default(),
            boot,
            envelopes,
            refusals: RefusalLog::default(),
            requests_for_down: RequestsForDown::default(),
            crashed: BTreeSet::new(),
            missing: MissingMembers::default(),
            lookup_notes: Vec::new(),

            rng,
            outputs: VecDeque::new(),
            counters: BTreeMap::new(),
            exchanged_at: None,

            is_stopped: false,
        };
        cluster.begin_join(now.at);
        cluster
    }

    /// Processes one event.
    pub fn handle(&mut self, now: ClusterTime, input: Input<'_>) {
        match input {
            Input::Datagram { from, bytes } => self.handle_datagram(now.at, from, bytes),
            Input::Accepted(conn, from) => self.accepted(now.at, conn, from),
            Input::Connected(conn) => self.connected(now.at, conn),
            Input::Frame(conn, bytes) => self.handle_frame(now.at, conn, bytes),
            Input::Unframed(conn, bytes) => self.handle_unframed(conn, bytes),
            Input::Closed { conn, is_refused } => self.closed(now.at, conn, is_refused),
            Input::Resolved { seed, addrs } => self.resolved(now.at, seed, addrs),
            Input::Persisted(epoch) => self.epoch_persisted(now.at, epoch),
            Input::Moved(addr) => self.moved(addr),
            Input::Wake => self.handle_wake(now),
        }
        self.after_input(now.at);
        self.review_contact(now);
    }

    /// Returns the next action. Call until `None`.
    pub fn poll(&mut self) -> Option<Output> {
        let next = self.outputs.pop_front();
        if next.is_none() {
            // Makes the next output reuse the start of the buffer.
            self.outputs.clear();
            if self.outputs.capacity() > OUTPUTS_CAPACITY {
                self.outputs = VecDeque::new();
            }
        }
        next
    }

    /// When to pass in [`Input::Wake`].
    pub fn next_wake(&self) -> Option<Moment> {
        if self.is_stopped {
            return None;
        }
        let join = self.join.next_wake().filter(|_| !self.membership.has_left());
        let change_requests = self.catalogue.change_requests().next_send();
        let others = [
            self.membership.next_wake(),
            self.broadcast_queue.next(),
            join,
            self.pulls.next_retry(),
            change_requests.filter(|_| !self.membership.active().is_empty()),
        ];
        others
            .into_iter()
            .flatten()
            .chain([self.periodic.next_wake(), self.schedule.next_digest()])
            .min()
    }

    /// Lets `write` change this node's own state, and schedules a broadcast about the change.
    pub fn local<T>(&mut self, now: ClusterTime, write: impl FnOnce(&mut Registrar<'_>) -> T) -> T {
        self.review_contact(now);
        let before = self.catalogue.own().ver;
        let producers = &mut self.producers;
        let catalogue = &mut self.catalogue;
        let result = write(&mut Registrar { producers, catalogue, now });
        self.own_changed(before, now.at);
        self.after_input(now.at);
        result
    }

    /// Starts to leave. [`ClusterEvent::Left`] follows.
    pub fn leave(&mut self, now: ClusterTime) {
        self.begin_leave(now.at);
        self.after_input(now.at);
    }

    /// The catalogue, for reading.
    #[inline]
    pub fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Starts to record changes of the catalogue for [`take_touched`](Self::take_touched).
    pub fn begin_audit(&mut self) {
        self.catalogue.begin_audit();
    }

    /// The node states that may have changed since the last call.
    pub fn take_touched(&mut self) -> Vec<Touched> {
        self.catalogue.take_touched()
    }

    /// See [`Catalogue::keep_view`]. After it, each change must be published.
    pub fn keep_view(&mut self) {
        self.catalogue.keep_view();
    }

    /// Brings the rows of a simulated node up to date.
    pub fn publish_rows(&mut self, rows: &crate::view::Rows) {
        self.catalogue.publish(rows, |_| ());
    }

    /// The number of nsqds that are registered here, and have had a registration refused.
    pub fn refused_nsqds(&self) -> usize {
        self.producers.refused_count()
    }

    /// Brings a view up to date.
    pub fn publish(&mut self, view: &crate::view::LookupView) {
        self.catalogue.publish(view, |topic| view.note_change(topic));
        if let Some(at) = self.exchanged_at {
            view.set_exchanged(at.as_nanos());
        }
    }

    /// The name of the cluster.
    pub fn name(&self) -> &str {
        &self.boot.cluster_name
    }

    /// The members.
    #[inline]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Counters by name.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.counters.clone()
    }

    fn count(&mut self, name: &'static str) {
        debug_assert!(COUNTERS.contains(&name), "{name} is not in counters.rs");
        *self.counters.entry(name).or_default() += 1;
    }

    /// Schedules a broadcast if the own state is past version `before`.
    fn own_changed(&mut self, before: u64, now: Moment) {
        if self.catalogue.own().ver > before && !self.membership.active().is_empty() {
            let is_late = buggify!("flush_late", self.boot.seed, now.0);
            let delay = self.boot.timings.broadcast_delay * if is_late { 20 } else { 1 };
            let at = now + delay;
            self.broadcast_queue.add(self.boot.node, before, None, at);
        }
    }

    /// Runs after every input. Passes changes of members to the catalogue, and sends foca's
    /// packets.
    fn after_input(&mut self, now: Moment) {
        self.take_changes(now);
        self.update_names(now);
        for identity in self.membership.take_failed_probes() {
            self.probe_by_stream(now, identity, ProbeAttempt::First);
        }
        if let Some(member) = self.membership.take_stream_only() {
            self.compare_without_udp(now, member);
        }
        let limited_replies = self.membership.take_limited_replies();
        if limited_replies > 0 {
            *self.counters.entry("replies_curbed").or_default() += limited_replies;
        }
        for (to, packet) in self.membership.take_sends() {
            self.send_swim(to, &packet);
        }
    }

    fn take_changes(&mut self, now: Moment) {
        let mut came = 0;
        for change in self.membership.take_changes() {
            match change {
                Change::Up(id) => {
                    came += 1;
                    self.seeds.member_came(id.addr);
                    self.catalogue.member_up(id.node, id.epoch);
                    // A partition may end before this node has taken the member for dead.
                    if id.renew > 0 {
                        self.catalogue.doubt_lookups();
                    }
                    self.event(ClusterEvent::MemberUp(id));
                }
                Change::Down(id) => {
                    self.stalls.forget(id.node);
                    self.pulls.remove(id.node);
                    if self.membership.left().get(&id.node).is_some_and(|&e| e >= id.epoch) {
                        self.catalogue.forget(id.node);
                    } else {
                        self.catalogue.member_down(id.node, now);
                        self.ask_about_down_member(&id);
                    }
                    self.event(ClusterEvent::MemberDown(id));
                }
                Change::DuplicateId(id) => self.own_id_elsewhere(now, id.epoch),
                Change::Replaced(id) => {
                    sometimes!("member_replaced");
                    self.membership.absences_mut().note_replaced(id.node);
                    self.pulls.remove(id.node);
                    self.catalogue.forget(id.node);
                    self.event(ClusterEvent::MemberDown(id));
                }
            }
        }
        if came > MANY_CAME.max(self.membership.active().len() / 8) {
            self.schedule.begin_fast_sync(now, &self.boot.timings);
        }
    }

    fn event(&mut self, event: ClusterEvent) {
        self.outputs.push_back(Output::Event(event));
    }
}

/// The sizes of what a node holds in memory. Each has a limit.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sizes {
    /// Owners whose node states are held, this node included.
    pub owners: usize,
    /// Broadcasts about node states; at most one for each owner.
    pub broadcasts: usize,
    /// Requests for node states that are not answered yet; at most one for each owner.
    pub pulls: usize,
    /// Members known to the failure detector, dead ones included.
    pub members: usize,
    /// Nodes that are known to have left.
    pub left: usize,
    /// Change requests not yet fulfilled.
    pub change_requests: usize,
    /// Keys of owners that are down.
    pub detached_keys: usize,
    /// Names that are kept for nodes that are gone.
    pub inherited: usize,
    /// Streams opened by this node.
    pub outbound: usize,
    /// Streams opened by others.
    pub inbound: usize,
    /// Bytes of unfinished snapshots.
    pub staged_bytes: usize,
}

impl Sizes {
    /// Most streams at once in each direction.
    pub const STREAMS_MAX: usize = streams::OUTBOUND_MAX + streams::PROBES_MAX;

    /// Most bytes of unfinished snapshots.
    pub const STAGED_BYTES_MAX: usize = streams::STAGED_BYTES_MAX;
}

impl Cluster {
    /// Returns the current numbers.
    pub fn sizes(&self) -> Sizes {
        let (outbound, inbound, staged_bytes) = self.streams.sizes();
        Sizes {
            owners: 1 + self.catalogue.remote_states().len(),
            broadcasts: self.broadcast_queue.len(),
            pulls: self.pulls.len(),
            members: self.membership.known_count(),
            left: self.membership.left().len(),
            change_requests: self.catalogue.change_requests().len(),
            detached_keys: self.catalogue.inactive_keys(),
            inherited: self.catalogue.inherited_count(),
            outbound,
            inbound,
            staged_bytes,
        }
    }
}
