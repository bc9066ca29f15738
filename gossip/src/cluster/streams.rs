//! Streams: joins, comparisons, and sections too large for datagrams.

mod sealed;
mod sections;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::kin::Listed;
use super::{Cluster, ConnId, Output};
use crate::NodeId;
use crate::codec::{decode_frame, encode};
use crate::envelope::OpenError;
use crate::framing::STREAM_BYTES_MAX;
use crate::identity::{ClusterId, Identity};
use crate::membership::MEMBERS_MAX;
use crate::message::{Ask, FRAME_BYTES_MAX, Frame, Head, Purpose};
use crate::section::Snapshot;
use sealed::StreamSeal;

/// Maximum number of streams that this node opens at once. Further calls fail and must be repeated.
pub(super) const OUTBOUND_MAX: usize = 8;

/// Maximum number of streams opened by others at once. Further ones are closed, and their openers
/// retry. With a limit of 8, a thousand nodes took half a minute to join through two seeds at 5 %
/// packet loss. One stream in three then lasts a fifth of a second.
pub(super) const INBOUND_MAX: usize = 32;

/// Maximum number of members, heads or asks in one frame. Each has at most 45 bytes.
const FRAME_ITEMS_MAX: usize = 1000;

/// Maximum bytes of unfinished snapshots in all streams. A stream that exceeds this is closed, and
/// its section is requested again.
pub(super) const STAGED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Maximum number of sections from one stream to spread as rumours. If more are new here, all
/// others lack them too, and comparing by stream is ten times cheaper.
const PASSED_ON_MAX: usize = 64;

/// Maximum number of stored addresses that lead to this node. A machine has a few.
const OWN_ADDRS_MAX: usize = 64;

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

#[derive(Debug, Default)]
pub(super) struct Conn {
    role: Role,
    seal: StreamSeal,
    started: Moment,
    /// Identity and purpose that the other end sent.
    pub(super) hello: Option<(Identity, Purpose)>,
    /// Heads that the other end sent.
    theirs: Vec<Head>,
    asks: Vec<Ask>,
    staged: Option<(NodeId, Snapshot, usize)>,
    /// Bytes of received frames.
    received: usize,
    /// Number of received sections.
    sections: usize,
    /// The wire version of all frames, set by the first one.
    version: Option<u8>,
    /// Cluster id that the other end sent.
    pub(super) cluster: ClusterId,
    /// Identity that this node sent in its hello.
    told: Option<Identity>,
    turns: u32,
    /// Members listed by a caller that is not accepted yet.
    pub(super) unproven: Option<Listed>,
}

#[derive(Debug, Default)]
enum Role {
    /// Opened by this node to compare all sections, or to request some.
    Opener { to: SocketAddr, purpose: Purpose },
    /// Opened by this node only to find out whether the connection is refused.
    Probe { identity: Identity, attempt: u32 },
    /// Opened by another node.
    #[default]
    Acceptor,
}

impl Conn {
    fn new(role: Role, now: Moment) -> Self {
        Self { role, started: now, ..Self::default() }
    }

    pub(super) fn is_acceptor(&self) -> bool {
        matches!(self.role, Role::Acceptor)
    }

    pub(super) fn is_join(&self) -> bool {
        matches!(self.role, Role::Opener { purpose: Purpose::Join, .. })
    }

    /// The address that this node called; `None` for probes and streams of others.
    fn opened_to(&self) -> Option<SocketAddr> {
        match self.role {
            Role::Opener { to, .. } => Some(to),
            Role::Probe { .. } | Role::Acceptor => None,
        }
    }
}

impl Cluster {
    /// Requests a section from `peer`, if possible by a stream that is still being opened.
    pub(super) fn open_pull(&mut self, now: Moment, peer: Identity, ask: Ask) {
        let waiting = self.streams.conns.values_mut().find(|conn| match conn.role {
            Role::Opener { to, purpose: Purpose::Pull } => to == peer.addr && conn.told.is_none(),
            Role::Opener { .. } | Role::Probe { .. } | Role::Acceptor => false,
        });
        if let Some(conn) = waiting {
            return conn.asks.push(ask);
        }
        let role = Role::Opener { to: peer.addr, purpose: Purpose::Pull };
        let mut conn = Conn::new(role, now);
        conn.asks.push(ask);
        self.open(peer.addr, conn);
    }

    /// Connects to a member that did not answer a probe. A refusal means that its process is gone.
    pub(super) fn confirm_refusal(&mut self, now: Moment, identity: Identity, attempt: u32) {
        let is_current = self.membership.active().get(&identity.node) == Some(&identity);
        let is_open = self.streams.conns.values().any(
            |conn| matches!(conn.role, Role::Probe { identity: probed, .. } if probed == identity),
        );
        let conn = Conn::new(Role::Probe { identity, attempt }, now);
        let is_opened = is_current && !is_open && self.open(identity.addr, conn);
        if !is_opened && !is_open {
            self.membership.doubt_no_more(&identity);
        }
    }

    fn open(&mut self, to: SocketAddr, conn: Conn) -> bool {
        let outbound = self.streams.conns.values().filter(|conn| !conn.is_acceptor()).count();
        if outbound >= OUTBOUND_MAX || self.is_stopped {
            self.count("streams_not_opened");
            sometimes!("streams_full");
            return false;
        }
        let id = ConnId(self.streams.opened);
        self.streams.opened += 1;
        self.streams.conns.insert(id, conn);
        self.outputs.push_back(Output::Connect { conn: id, to });
        true
    }

    pub(super) fn connected(&mut self, now: Moment, id: ConnId) {
        if self.is_stopped {
            return self.close(id);
        }
        let Some(conn) = self.streams.conns.get(&id) else { return };
        let is_outdated = self.is_outdated(now, conn.started);
        match conn.role {
            Role::Opener { purpose: Purpose::Sync, .. } if is_outdated => {
                sometimes!("call_outdated");
                self.close(id);
            }
            Role::Opener { .. } => {
                if !self.greet(id) {
                    self.begin(id);
                }
            }
            Role::Probe { identity, attempt } => {
                // A process listens there, so only the failure detector can judge the member.
                if attempt > 1 {
                    sometimes!("refusal_contradicted");
                }
                self.membership.doubt_no_more(&identity);
                self.close(id);
            }
            Role::Acceptor => self.close(id),
        }
    }

    pub(super) fn closed(&mut self, now: Moment, id: ConnId, is_refused: bool) {
        let Some(conn) = self.streams.conns.remove(&id) else { return };
        if conn.staged.is_some() {
            sometimes!("snapshot_cut");
        }
        match conn.role {
            Role::Opener { purpose: Purpose::Join, to } => {
                tracing::debug!(%to, is_refused, "cannot join here");
                let was_connected = conn.told.is_some() || !matches!(conn.seal, StreamSeal::None);
                // A process that hangs takes connections too, but does not end them.
                let is_prompt = now.since(conn.started).as_secs() < 2;
                self.join.seeds.failed(to, was_connected && is_prompt);
                self.not_joined(now, is_refused);
            }
            Role::Probe { identity, attempt: 1 } if is_refused => {
                self.confirm_later(now, identity);
            }
            Role::Probe { identity, .. } => {
                let is_unheard = self.membership.is_doubted(&identity);
                self.membership.doubt_no_more(&identity);
                if is_refused && is_unheard {
                    self.count("members_refused");
                    sometimes!("refusal_confirmed");
                    self.membership.declare_down(now, identity);
                } else if is_refused {
                    self.count("refusals_outvoted");
                }
            }
            Role::Opener { purpose: Purpose::Pull, .. } => {
                for ask in conn.asks {
                    self.pull_elsewhere(now, ask.owner);
                }
            }
            Role::Opener { .. } | Role::Acceptor => {}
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
                self.tell_version(bytes);
                if self.sealer.is_some() || error == OpenError::Key {
                    self.refuse_envelope(now, None, bytes, error);
                }
                None
            }
        };
        let is_welcome = match frame {
            Some(frame) if is_bounded => self.take_frame(now, id, frame),
            Some(_) | None => false,
        };
        if !is_welcome {
            self.count("dropped_frame");
            sometimes!("frame_refused");
            self.outputs.push_back(Output::Close(id));
            self.closed(now, id, false);
        }
    }

    /// Handles a frame. Returns false if the stream must end.
    fn take_frame(&mut self, now: Moment, id: ConnId, frame: Frame) -> bool {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return false };
        let is_opener = matches!(conn.role, Role::Opener { .. });
        let is_join = conn.is_join();
        if let Frame::Hello { identity, purpose, cluster } = frame {
            return self.take_hello(now, id, (identity, purpose), cluster);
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
                _ => false,
            };
        };
        match frame {
            Frame::Hello { .. } | Frame::EpochTaken { .. } => return false,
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
                let before = conn.sections;
                conn.sections += deltas.len();
                for (at, owned) in (before..).zip(&deltas) {
                    self.take_delta(now, peer.node, owned, !is_join && at < PASSED_ON_MAX);
                }
            }
            Frame::Snapshot { owner, epoch, ver, floor, ops, is_last } => {
                let part = Snapshot { epoch, ver, floor, ops };
                return self.take_part(now, id, owner, part, is_last);
            }
            Frame::End => self.take_end(now, id, peer),
        }
        true
    }

    fn take_hello(
        &mut self,
        now: Moment,
        id: ConnId,
        (identity, purpose): (Identity, Purpose),
        cluster: ClusterId,
    ) -> bool {
        let me = self.membership.me();
        if identity.node == me.node && identity.addr == me.addr {
            // This node called itself through a seed, so the next round skips that address. If
            // several calls wait for a hello, a later round finds it.
            let conns = self.streams.conns.values();
            let waiting = conns.filter(|conn| conn.told.is_some() && conn.hello.is_none());
            let waiting: Vec<SocketAddr> = waiting.filter_map(Conn::opened_to).collect();
            sometimes!("seed_is_self");
            if let [own] = waiting[..]
                && !self.join.own_addrs.contains(&own)
                && self.join.own_addrs.len() < OWN_ADDRS_MAX
            {
                self.join.own_addrs.push(own);
            }
            return false;
        }
        let called = self.streams.conns.get(&id).and_then(Conn::opened_to);
        if called == Some(self.boot.addr) && identity.node != me.node {
            self.own_address_elsewhere(now, identity);
            return false;
        }
        if self.stays_apart(now, id, (&identity, purpose), cluster) {
            return self.keep_apart(id, identity, cluster);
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
        let is_turned_away = match conn.role {
            Role::Opener { purpose: wanted, .. } => {
                purpose == Purpose::Pull && wanted != Purpose::Pull
            }
            Role::Probe { .. } | Role::Acceptor => false,
        };
        if is_turned_away {
            // If this node has just changed to the other's cluster, it calls again.
            if !is_own {
                self.tell_apart(identity);
            }
            return false;
        }
        self.welcome(now, id, (identity, purpose));
        true
    }

    /// Handles the end of the other side's turn.
    fn take_end(&mut self, now: Moment, id: ConnId, peer: Identity) {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return };
        if let (Some(_), Some((caller, _))) = (&conn.unproven, conn.hello) {
            return self.turn_away(id, caller);
        }
        conn.turns += 1;
        let (theirs, asks) = (std::mem::take(&mut conn.theirs), std::mem::take(&mut conn.asks));
        let told = conn.told;
        let purpose = conn.hello.map_or(Purpose::Pull, |(_, purpose)| purpose);
        match (conn.opened_to(), purpose, conn.turns) {
            (None, Purpose::Pull, 1) => {
                let asks = asks.iter().map(|ask| (ask.owner, (ask.epoch, ask.have)));
                self.say_hello(id, Purpose::Pull);
                self.write_sections(now, id, asks.collect());
                self.write(id, &Frame::End);
            }
            (None, _, 1) => {
                // The list of members contains the opener too. If it is down here, the opener
                // renews its identity and sends the new one in its last turn.
                self.say_everything(id, purpose);
                self.write_sections(now, id, self.lacking(theirs));
                self.write(id, &Frame::End);
            }
            // A pull has one turn. Each further turn would add an answer to this node's memory.
            (None, Purpose::Pull, _) => self.close(id),
            // The opener has sent everything that this node lacked.
            (None, ..) => {
                self.compared(now);
                self.joined(now);
            }
            (Some(_), Purpose::Pull, _) => {
                self.close(id);
                for ask in asks {
                    self.pull_the_rest(now, peer.node, ask.owner);
                }
            }
            (Some(to), ..) => {
                if told != Some(self.membership.me()) {
                    let members = self.membership.states().into_iter().take(1).collect();
                    self.write(id, &Frame::Members { members, left: vec![] });
                }
                self.write_sections(now, id, self.lacking(theirs));
                self.write(id, &Frame::End);
                self.close(id);
                tracing::debug!(peer = %peer.node, ?purpose, "compared everything");
                if purpose == Purpose::Sync {
                    sometimes!("member_sync");
                }
                self.compared(now);
                self.joined_through(now, to);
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
        let Some(bytes) = self.sealed_frame(id, &encode(frame)) else { return };
        debug_assert!(bytes.len() <= FRAME_BYTES_MAX, "frames are cut before they are written");
        self.outputs.push_back(Output::Write(id, bytes));
    }

    pub(super) fn say_hello(&mut self, id: ConnId, purpose: Purpose) {
        let identity = self.membership.me();
        self.write(id, &Frame::Hello { identity, purpose, cluster: self.id() });
    }

    /// Sends a hello, all members, and the heads of all sections.
    fn say_everything(&mut self, id: ConnId, purpose: Purpose) {
        self.say_hello(id, purpose);
        for members in self.membership.states().chunks(FRAME_ITEMS_MAX) {
            self.write(id, &Frame::Members { members: members.to_vec(), left: vec![] });
        }
        let left: Vec<(NodeId, u64)> =
            self.membership.left().iter().map(|(&node, &epoch)| (node, epoch)).collect();
        for left in left.chunks(FRAME_ITEMS_MAX) {
            self.write(id, &Frame::Members { members: vec![], left: left.to_vec() });
        }
        // Include owners that are down. If alive at the other end, it sends only newer writes.
        let own = self.catalogue.own();
        let others = self.catalogue.replicas().map(|(owner, replica)| (owner, &replica.section));
        let mut heads = Vec::with_capacity(1 + others.len());
        for (owner, section) in std::iter::once((self.boot.node, own)).chain(others) {
            let (epoch, ver) = (section.epoch, section.ver);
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
    /// Opens a stream to compare all members and sections with the node at `to`.
    pub(super) fn open_exchange(&mut self, now: Moment, to: SocketAddr, purpose: Purpose) {
        let is_open = self.streams.conns.values().any(|conn| match conn.role {
            Role::Opener { to: at, purpose } => at == to && purpose != Purpose::Pull,
            Role::Probe { .. } | Role::Acceptor => false,
        });
        if is_open && purpose != Purpose::Join {
            return;
        }
        let is_opened = self.open(to, Conn::new(Role::Opener { to, purpose }, now));
        if !is_opened && purpose == Purpose::Join {
            self.try_next_seed(now);
        }
    }

    /// Sends the first turn on a stream that this node opened.
    pub(super) fn begin(&mut self, id: ConnId) {
        let Some(conn) = self.streams.conns.get_mut(&id) else { return };
        let Role::Opener { to, purpose } = conn.role else { return };
        conn.told = Some(self.membership.me());
        if purpose == Purpose::Pull {
            let asks = conn.asks.clone();
            self.say_hello(id, purpose);
            for asks in asks.chunks(FRAME_ITEMS_MAX) {
                self.write(id, &Frame::Asks(asks.to_vec()));
            }
        } else {
            // An address from the last run may now belong to another cluster, so do not join by it.
            // A node without seeds has no other addresses.
            let is_guess = self.boot.seeds > 0 && self.join.is_guess(to);
            self.say_everything(id, if is_guess { Purpose::Sync } else { purpose });
        }
        self.write(id, &Frame::End);
    }

    /// Number of streams for a join that are open or being opened.
    pub(super) fn joins_open(&self) -> usize {
        self.streams.conns.values().filter(|conn| conn.is_join()).count()
    }

    /// Whether a stream to compare everything with a member is being opened.
    pub(super) fn is_calling(&self) -> bool {
        self.streams.conns.values().any(|conn| {
            matches!(conn.role, Role::Opener { purpose: Purpose::Sync, .. }) && conn.told.is_none()
        })
    }
}

/// Maximum time until the other end's hello: the time to connect, and a little more.
const HELLO_MAX: Duration = Duration::from_secs(4);

/// After this time, a caller without a hello loses its place to a new caller. A hello is in one of
/// the first two packets, so only silent streams are closed.
const SILENCE_MAX: Duration = Duration::from_secs(1);

impl Cluster {
    pub(super) fn accepted(&mut self, now: Moment, id: ConnId) {
        if self.is_stopped || self.membership.has_left() || !self.makes_room(now) {
            self.count("streams_refused");
            sometimes!("streams_full");
            return self.outputs.push_back(Output::Close(id));
        }
        self.streams.conns.insert(id, Conn::new(Role::Acceptor, now));
    }

    /// Whether there is a place for one more caller. Closes the oldest silent stream if necessary.
    fn makes_room(&mut self, now: Moment) -> bool {
        let callers = || self.streams.conns.iter().filter(|(_, c)| c.is_acceptor());
        if callers().count() < INBOUND_MAX {
            return true;
        }
        let silent = callers().filter(|(_, conn)| conn.hello.is_none());
        let Some((&id, conn)) = silent.min_by_key(|(_, conn)| conn.started) else { return false };
        if now.since(conn.started) < SILENCE_MAX {
            return false;
        }
        self.count("streams_silent");
        sometimes!("stream_silent");
        self.outputs.push_back(Output::Close(id));
        self.closed(now, id, false);
        true
    }

    /// Closes streams that take too long. Streams without a hello have less time.
    pub(super) fn close_overdue(&mut self, now: Moment) {
        let deadline = self.boot.timings.stream_deadline;
        let conns = self.streams.conns.iter();
        let overdue: Vec<ConnId> = conns
            .filter(|(_, conn)| {
                let patience =
                    if conn.hello.is_some() { deadline } else { HELLO_MAX.min(deadline) };
                now.since(conn.started) > patience
            })
            .map(|(&id, _)| id)
            .collect();
        for id in overdue {
            self.count("streams_overdue");
            sometimes!("stream_overdue");
            self.outputs.push_back(Output::Close(id));
            self.closed(now, id, false);
        }
    }
}
