//! Streams: joins, comparisons, and node states too large for datagrams.

mod admission;
mod deadlines;
mod encryption;
mod node_states;
mod probes;
mod refusals;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

use self::admission::Listed;
use super::{Cluster, ConnId, Output, SeedTrouble};
use crate::NodeId;
use crate::codec::{decode_frame, encode};
use crate::envelope::Sender;
use crate::framing::STREAM_BYTES_MAX;
use crate::identity::{ClusterId, Identity};
use crate::membership::MEMBERS_MAX;
use crate::message::{
    Ask, FRAME_BYTES_MAX, Frame, Head, MemberState, Message, Purpose, are_seed_names_bounded,
};
use crate::node_state::{NODE_STATE_BYTES_MAX, Snapshot};
use encryption::StreamEncryption;

pub(super) use probes::ProbeAttempt;

/// Maximum number of streams that this node opens at once. Further calls fail and must be repeated.
pub(super) const OUTBOUND_MAX: usize = 8;

/// The same for probes of members. They have their own limit, because a dead machine holds each for
/// seconds.
pub(super) const PROBES_MAX: usize = 32;

/// Maximum number of streams opened by others at once. Further ones are closed, and their openers
/// retry. With a limit of 8, a thousand nodes took half a minute to join through two seeds at 5 %
/// packet loss. One stream in three then lasts a fifth of a second.
pub(super) const INBOUND_MAX: usize = 32;

/// Maximum number of members, heads or asks in one frame. Each has at most 45 bytes.
const FRAME_ITEMS_MAX: usize = 1000;

/// Maximum bytes of unfinished snapshots in all streams. A stream that exceeds this is closed, and
/// its node state is requested again.
pub(super) const STAGED_BYTES_MAX: usize = 2 * NODE_STATE_BYTES_MAX;

/// Maximum number of node states from one stream that are broadcast again. If more are new here,
/// all others lack them too, and comparing by stream is ten times cheaper.
const PASSED_ON_MAX: usize = 64;

/// A call that the other end closes within this time was refused. A process that hangs takes
/// connections too, but does not end them.
const PROMPT: Duration = Duration::from_secs(2);

/// Streams that are open or being opened.
#[derive(Debug, Default)]
pub(super) struct Streams {
    conns: BTreeMap<ConnId, Conn>,
    opened: u64,
}

impl Streams {
    /// Streams opened by this node, streams opened by others, bytes of unfinished snapshots.
    pub(super) fn sizes(&self) -> (usize, usize, usize) {
        let inbound = self.conns.values().filter(|c| c.is_acceptor()).count();
        let staged = self.conns.values().filter_map(|conn| conn.staged.as_ref());
        (self.conns.len() - inbound, inbound, staged.map(|(_, _, bytes)| bytes).sum())
    }

    pub(super) fn conn(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conns.get_mut(&id)
    }
}

#[derive(Debug)]
pub(super) struct Conn {
    role: Role,
    /// The address that this node has called, or that of the caller.
    addr: SocketAddr,
    encryption: StreamEncryption,
    started: Moment,
    /// Identity and purpose that the other end sent.
    hello: Option<(Identity, Purpose)>,
    /// Heads that the other end sent.
    theirs: Vec<Head>,
    asks: Vec<Ask>,
    staged: Option<(NodeId, Snapshot, usize)>,
    /// Bytes of received frames.
    received: usize,
    /// Number of received node states.
    node_states: usize,
    /// The wire version of all frames, set by the first one.
    version: Option<u8>,
    /// Cluster id that the other end sent.
    cluster: ClusterId,
    /// This node as it described itself in its first turn.
    sent_state: Option<MemberState>,
    /// Messages to send in the first turn.
    messages: Vec<Message>,
    /// Why the other end does not let this node in, if that is known.
    trouble: Option<SeedTrouble>,
    turns: u32,
    /// Members listed by a caller that is not accepted yet.
    unproven: Option<Listed>,
    /// The names of the caller's seeds, if it has sent them.
    seed_names: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
enum Role {
    /// Opened by this node to compare all node states, or to request some.
    Opener(Purpose),
    /// Opened by this node to deliver change requests or a leave message.
    Messenger,
    /// Opened by this node to find out whether a member is alive.
    Probe { identity: Identity, attempt: ProbeAttempt },
    /// Opened by this node to find out which node a seed's address leads to.
    SeedProbe,
    /// Opened by another node.
    Acceptor,
}

impl Conn {
    fn new(role: Role, addr: SocketAddr, now: Moment) -> Self {
        Self {
            role,
            addr,
            encryption: StreamEncryption::Undecided,
            started: now,
            hello: None,
            theirs: Vec::new(),
            asks: Vec::new(),
            staged: None,
            received: 0,
            node_states: 0,
            version: None,
            cluster: ClusterId::NONE,
            sent_state: None,
            messages: Vec::new(),
            trouble: None,
            turns: 0,
            unproven: None,
            seed_names: None,
        }
    }

    pub(super) fn is_acceptor(&self) -> bool {
        matches!(self.role, Role::Acceptor)
    }

    pub(super) fn is_join(&self) -> bool {
        matches!(self.role, Role::Opener(Purpose::Join))
    }

    pub(super) fn was_introduced(&self) -> bool {
        self.seed_names.is_some()
    }

    pub(super) fn take_seed_names(&mut self) -> Vec<String> {
        self.seed_names.take().unwrap_or_default()
    }

    /// Whether the stream is part of a round of calls to seeds.
    fn is_seed_call(&self) -> bool {
        self.is_join() || matches!(self.role, Role::SeedProbe)
    }

    fn is_probe(&self) -> bool {
        matches!(self.role, Role::Probe { .. })
    }

    fn was_connected(&self) -> bool {
        self.is_acceptor() || !matches!(self.encryption, StreamEncryption::Undecided)
    }

    /// Whether the other end has had all its turns. This node closes its own streams by then.
    fn is_finished(&self) -> bool {
        let is_pull = matches!(self.hello, Some((_, Purpose::Pull)));
        self.turns >= if is_pull { 1 } else { 2 }
    }
}

impl Cluster {
    /// Requests a node state from `peer`, if possible by a stream that is still being opened.
    pub(super) fn open_pull(&mut self, now: Moment, peer: Identity, ask: Ask) {
        let waiting = self.streams.conns.values_mut().find(|conn| {
            let is_pull = matches!(conn.role, Role::Opener(Purpose::Pull));
            is_pull && conn.addr == peer.addr && conn.sent_state.is_none()
        });
        if let Some(conn) = waiting {
            return conn.asks.push(ask);
        }
        let mut conn = Conn::new(Role::Opener(Purpose::Pull), peer.addr, now);
        conn.asks.push(ask);
        self.open(conn);
    }

    /// Sends `peer` a change request or a leave message, if possible by a stream that is still
    /// being opened.
    pub(super) fn send_by_stream(&mut self, now: Moment, peer: Identity, message: Message) {
        let waiting = self.streams.conns.values_mut().find(|conn| {
            matches!(conn.role, Role::Messenger)
                && conn.addr == peer.addr
                && conn.sent_state.is_none()
        });
        if let Some(conn) = waiting {
            return conn.messages.push(message);
        }
        let mut conn = Conn::new(Role::Messenger, peer.addr, now);
        conn.messages.push(message);
        self.open(conn);
    }

    fn open(&mut self, conn: Conn) -> bool {
        let most = if conn.is_probe() { PROBES_MAX } else { OUTBOUND_MAX };
        let outbound = self.streams.conns.values().filter(|other| !other.is_acceptor());
        let alike = outbound.filter(|other| other.is_probe() == conn.is_probe()).count();
        if alike >= most || self.is_stopped {
            self.count("streams_not_opened");
            sometimes!("streams_full");
            return false;
        }
        let id = ConnId(self.streams.opened);
        self.streams.opened += 1;
        self.outputs.push_back(Output::Connect { conn: id, to: conn.addr });
        self.streams.conns.insert(id, conn);
        true
    }

    pub(super) fn connected(&mut self, now: Moment, id: ConnId) {
        if self.is_stopped {
            return self.close(id);
        }
        let Some(conn) = self.streams.conns.get(&id) else { return };
        let is_outdated = self.schedule.is_outdated(now, conn.started, &self.boot.timings);
        match conn.role {
            Role::Acceptor => return self.close(id),
            Role::Opener(Purpose::Sync) if is_outdated => {
                sometimes!("call_outdated");
                return self.close(id);
            }
            Role::Probe { identity, attempt } => {
                // A process listens there, but it may hang. Only its hello shows that it runs.
                if attempt == ProbeAttempt::Confirmation {
                    sometimes!("refusal_contradicted");
                }
                self.membership.forget_refused_connection(&identity);
                mutant!(SkipsStreamProbe, return self.close(id));
            }
            Role::Opener(_) | Role::Messenger | Role::SeedProbe => {}
        }
        if !self.greet(id) {
            self.begin(id);
        }
    }

    pub(super) fn closed(&mut self, now: Moment, id: ConnId, is_refused: bool) {
        let Some(conn) = self.streams.conns.remove(&id) else { return };
        if conn.staged.is_some() {
            sometimes!("snapshot_cut");
        }
        self.note_stall(now, &conn);
        match conn.role {
            Role::Opener(Purpose::Join) | Role::SeedProbe => {
                tracing::debug!(to = %conn.addr, is_refused, "cannot join here");
                let is_closed = conn.was_connected() && now.since(conn.started) < PROMPT;
                let guess = if is_closed { SeedTrouble::Closes } else { SeedTrouble::Silent };
                self.seeds.failed(conn.addr, conn.trouble.unwrap_or(guess));
                self.not_joined(now, is_refused);
            }
            Role::Probe { identity, attempt } => {
                self.probe_closed(now, identity, attempt, is_refused);
            }
            Role::Opener(Purpose::Pull) => {
                for ask in conn.asks {
                    self.pull_elsewhere(now, ask.owner);
                }
            }
            Role::Opener(Purpose::Sync) | Role::Messenger | Role::Acceptor => {}
        }
    }

    pub(super) fn handle_frame(&mut self, now: Moment, id: ConnId, bytes: &[u8]) {
        let Some(conn) = self.streams.conns.get_mut(&id).filter(|_| !self.is_stopped) else {
            return;
        };
        conn.received += bytes.len();
        let is_bounded = bytes.len() <= FRAME_BYTES_MAX && conn.received <= STREAM_BYTES_MAX;
        let frame = match self.open_frame(id, bytes) {
            Ok(Some(body)) => decode_frame::<Frame>(&body).ok(),
            Ok(None) => return,
            Err(error) => {
                self.refuse_frame(now, id, bytes, error);
                None
            }
        };
        let is_accepted = match frame {
            Some(frame) if is_bounded => self.take_frame(now, id, frame),
            Some(_) | None => false,
        };
        if !is_accepted {
            self.count("dropped_frame");
            sometimes!("frame_refused");
            self.outputs.push_back(Output::Close(id));
            self.closed(now, id, false);
        }
    }

    /// Handles a frame. Returns false if the stream must end.
    fn take_frame(&mut self, now: Moment, id: ConnId, frame: Frame) -> bool {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        let is_opener = matches!(conn.role, Role::Opener(_));
        let is_join = conn.is_join();
        if let Frame::Hello { identity, purpose, cluster } = frame {
            if self.is_older_process(identity.node, identity.epoch) {
                self.refuse_older_node(id);
                return false;
            }
            return self.take_hello(now, id, identity, purpose, cluster);
        }
        let Some((peer, _)) = conn.hello else {
            return match frame {
                Frame::EpochTaken { epoch } if is_opener => {
                    self.epoch_taken(now, epoch);
                    self.close(id);
                    if is_join {
                        self.try_seed_after_refusal(now);
                    }
                    true
                }
                Frame::SeedNames(names) if conn.is_acceptor() && are_seed_names_bounded(&names) => {
                    conn.seed_names.replace(names).is_none()
                }
                _ => false,
            };
        };
        match frame {
            Frame::Hello { .. } | Frame::EpochTaken { .. } | Frame::SeedNames(_) => return false,
            Frame::Members { members, left } => {
                return self.take_members(now, id, Listed { members, left });
            }
            Frame::Heads(heads) => {
                // One more than members: the other end's own head.
                if conn.theirs.len() + heads.len() > MEMBERS_MAX + 1 {
                    return false;
                }
                conn.theirs.extend(heads);
            }
            Frame::Asks(asks) => {
                if conn.asks.len() + asks.len() > MEMBERS_MAX {
                    return false;
                }
                conn.asks.extend(asks);
            }
            Frame::Deltas(deltas) => {
                let before = conn.node_states;
                conn.node_states += deltas.len();
                for (at, owned) in (before..).zip(&deltas) {
                    self.take_delta(now, peer.node, owned, !is_join && at < PASSED_ON_MAX);
                }
            }
            Frame::Snapshot { owner, epoch, ver, floor, ops, is_last } => {
                let part = Snapshot { epoch, ver, floor, ops };
                return self.take_part(now, id, owner, part, is_last);
            }
            Frame::End => self.take_end(now, id, peer),
            Frame::Message(message) if message.may_go_by_stream() => {
                let sender = Sender { node: peer.node, epoch: peer.epoch, counter: 0 };
                self.handle_message_from(now, sender, message);
            }
            Frame::Message(_) => return false,
        }
        true
    }

    fn take_hello(
        &mut self,
        now: Moment,
        id: ConnId,
        identity: Identity,
        purpose: Purpose,
        cluster: ClusterId,
    ) -> bool {
        let me = self.membership.me();
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        let role = conn.role;
        let addr = conn.addr;
        let is_seed_call = conn.is_seed_call();
        if let Role::Probe { identity: probed, .. } = role {
            conn.hello = Some((identity, purpose));
            return self.take_probe_hello(now, probed, identity);
        }
        let is_me = identity.node == me.node && identity.addr == me.addr;
        // A clone of this node has its id, and an address of its own.
        if is_seed_call && (is_me || identity.node != me.node) {
            self.seeds.answered(addr, identity.node);
        }
        if is_me {
            sometimes!("seed_is_self");
            // The answer tells the calling end which of its calls has come here.
            if matches!(role, Role::Acceptor) {
                self.send_hello(id, Purpose::Pull);
            }
            self.close(id);
            if is_seed_call {
                self.reached_itself(now, addr);
            }
            return true;
        }
        if matches!(role, Role::SeedProbe) {
            self.close(id);
            self.seed_is(now, identity);
            return true;
        }
        if matches!(role, Role::Opener(_)) && addr == self.boot.addr && identity.node != me.node {
            self.own_address_elsewhere(now, identity);
            return false;
        }
        if self.stays_apart(now, id, &identity, purpose, cluster) {
            if let Some(conn) = self.streams.conn(id) {
                conn.trouble = Some(SeedTrouble::OtherCluster);
            }
            return self.refuse_other_cluster(id, identity, cluster);
        }
        let is_own = cluster == self.id() && cluster.is_drawn();
        let has_met = purpose != Purpose::Sync || is_own || self.has_met(&identity);
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        conn.cluster = cluster;
        if conn.is_acceptor() && !has_met {
            conn.hello = Some((identity, purpose));
            conn.unproven = Some(Listed::default());
            return true;
        }
        let is_refused =
            purpose == Purpose::Pull && matches!(role, Role::Opener(Purpose::Join | Purpose::Sync));
        if is_refused {
            self.log_foreign_node(identity);
            return false;
        }
        self.admit(now, id, identity, purpose);
        true
    }

    /// Handles the end of the other side's turn.
    fn take_end(&mut self, now: Moment, id: ConnId, peer: Identity) {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return };
        if conn.unproven.is_some()
            && let Some((caller, _)) = conn.hello
        {
            return self.refuse_stranger(id, caller);
        }
        conn.turns += 1;
        let theirs = std::mem::take(&mut conn.theirs);
        let asks = std::mem::take(&mut conn.asks);
        let sent_state = conn.sent_state.clone();
        let is_join = conn.is_join();
        let called = (!conn.is_acceptor()).then_some(conn.addr);
        let purpose = conn.hello.map_or(Purpose::Pull, |(_, purpose)| purpose);
        let turns = conn.turns;
        self.note_offered(&theirs);
        match (called, purpose, turns) {
            (None, Purpose::Pull, 1) => {
                self.send_hello(id, Purpose::Pull);
                self.write_node_states(now, id, asks);
                self.write(id, &Frame::End);
            }
            (None, _, 1) => {
                // The list of members contains the opener too. If it is down here, the opener
                // renews its identity and sends the new one in its last turn.
                self.send_members_and_heads(id, purpose);
                self.write_node_states(now, id, self.lacking(theirs));
                self.write(id, &Frame::End);
            }
            // A pull has one turn. Each further turn would add an answer to this node's memory.
            (None, Purpose::Pull, _) => self.close(id),
            // The opener has sent everything that this node lacked.
            (None, ..) => {
                self.membership.revive(now, peer);
                self.joined(now);
            }
            (Some(_), Purpose::Pull, _) => {
                self.close(id);
                for ask in asks {
                    self.pull_the_rest(now, peer.node, ask.owner);
                }
            }
            (Some(to), ..) => {
                if sent_state != Some(self.membership.own_state()) {
                    let members = vec![self.membership.own_state()];
                    self.write(id, &Frame::Members { members, left: vec![] });
                }
                self.write_node_states(now, id, self.lacking(theirs));
                self.write(id, &Frame::End);
                self.close(id);
                tracing::debug!(peer = %peer.node, ?purpose, "full sync completed");
                if purpose == Purpose::Sync {
                    sometimes!("member_sync");
                }
                self.membership.revive(now, peer);
                self.joined_through(now, to, is_join);
            }
        }
    }

    pub(super) fn close(&mut self, id: ConnId) {
        self.streams.conns.remove(&id);
        self.outputs.push_back(Output::Close(id));
    }

    pub(super) fn write(&mut self, id: ConnId, frame: &Frame) {
        // Open streams send nothing more after gossip has stopped.
        if self.is_stopped {
            return;
        }
        let Some(bytes) = self.wrap_frame(id, &encode(frame)) else { return };
        debug_assert!(bytes.len() <= FRAME_BYTES_MAX, "frames are cut before they are written");
        self.outputs.push_back(Output::Write(id, bytes));
    }

    pub(super) fn send_hello(&mut self, id: ConnId, purpose: Purpose) {
        let identity = self.membership.me();
        self.write(id, &Frame::Hello { identity, purpose, cluster: self.id() });
    }

    /// Sends a hello, all members, and the heads of all node states.
    fn send_members_and_heads(&mut self, id: ConnId, purpose: Purpose) {
        self.send_hello(id, purpose);
        for members in self.membership.states().chunks(FRAME_ITEMS_MAX) {
            self.write(id, &Frame::Members { members: members.to_vec(), left: vec![] });
        }
        let left: Vec<(NodeId, u64)> =
            self.membership.left().iter().map(|(&node, &epoch)| (node, epoch)).collect();
        for left in left.chunks(FRAME_ITEMS_MAX) {
            self.write(id, &Frame::Members { members: vec![], left: left.to_vec() });
        }
        // Include owners that are down. If one is alive at the other end, that end then sends only
        // the newer writes.
        let own = self.catalogue.own();
        let others =
            self.catalogue.remote_states().map(|(owner, remote)| (owner, &remote.node_state));
        let mut heads = Vec::with_capacity(1 + others.len());
        for (owner, node_state) in std::iter::once((self.boot.node, own)).chain(others) {
            let epoch = node_state.epoch;
            let ver = node_state.ver;
            if ver > 0 {
                heads.push(Head { owner, epoch, ver, by_stream: true });
            }
        }
        for heads in heads.chunks(FRAME_ITEMS_MAX) {
            self.write(id, &Frame::Heads(heads.to_vec()));
        }
    }
}

impl Cluster {
    /// Opens a stream to compare all members and node states with the node at `to`.
    pub(super) fn open_exchange(&mut self, now: Moment, to: SocketAddr, purpose: Purpose) {
        let is_open = self.streams.conns.values().any(|conn| {
            conn.addr == to && matches!(conn.role, Role::Opener(Purpose::Join | Purpose::Sync))
        });
        if is_open && purpose != Purpose::Join {
            return;
        }
        let is_opened = self.open(Conn::new(Role::Opener(purpose), to, now));
        if !is_opened && purpose == Purpose::Join {
            self.try_next_seed(now);
        }
    }

    /// Sends the first turn on a stream that this node opened.
    pub(super) fn begin(&mut self, id: ConnId) {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return };
        conn.sent_state = Some(self.membership.own_state());
        let to = conn.addr;
        match conn.role {
            Role::Acceptor => return,
            Role::Probe { .. } | Role::SeedProbe => self.send_hello(id, Purpose::Pull),
            Role::Messenger => {
                let messages = std::mem::take(&mut conn.messages);
                self.send_hello(id, Purpose::Pull);
                for message in messages {
                    self.write(id, &Frame::Message(message));
                }
            }
            Role::Opener(Purpose::Pull) => {
                let asks = conn.asks.clone();
                self.send_hello(id, Purpose::Pull);
                for asks in asks.chunks(FRAME_ITEMS_MAX) {
                    self.write(id, &Frame::Asks(asks.to_vec()));
                }
            }
            Role::Opener(purpose) => {
                if purpose == Purpose::Join
                    && let Some(names) = self.seed_names.take_introduction(to)
                {
                    conn.seed_names = Some(names.clone());
                    self.write(id, &Frame::SeedNames(names));
                }
                // An address from the last run may now belong to another cluster, so do not join by
                // it. A node without seeds has no other addresses.
                let is_guess = self.boot.seeds > 0 && self.join.is_guess(to);
                self.send_members_and_heads(id, if is_guess { Purpose::Sync } else { purpose });
            }
        }
        self.write(id, &Frame::End);
    }

    /// Number of calls to seeds that are open or being opened.
    pub(super) fn joins_open(&self) -> usize {
        self.streams.conns.values().filter(|conn| conn.is_seed_call()).count()
    }
}
