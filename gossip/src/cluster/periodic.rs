//! Periodic work: rounds of broadcasts and digests, housekeeping, and leaving.

use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt;

use super::streams::ProbeAttempt;
use super::{Cluster, ClusterEvent, Output};

use crate::change_request::Attempt;
use crate::cluster::ClusterTime;

use crate::identity::Identity;
use crate::message::{Message, Purpose};
use crate::registrar::Registrar;

/// Time between two housekeeping ticks.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// A wake-up that comes this early also does the tick. This saves an idle node one wake-up.
const TICK_EARLY: Duration = Duration::from_millis(250);

/// A wake-up this late means that the process did not run (stopped, swapped out, starved).
pub(crate) const STALL: Duration = Duration::from_secs(1);

/// Most steps by which a slow node delays its probes. The node then probes nine times as slowly as
/// usual, and finds a death in 20 s instead of 5.
const SLOWNESS_MAX: u32 = 8;

/// Rounds of `Leave` messages. Each round goes to every member.
const LEAVE_ROUNDS: u32 = 3;

/// How often the list of members for the next start is stored, if it changed.
const PEERS_PERIOD: Duration = Duration::from_secs(30);

/// The same period while no list is stored yet.
const FIRST_PEERS_PERIOD: Duration = Duration::from_secs(2);

/// If members that are down would take all calls, forgotten ones get one in this many.
const FORGOTTEN_TURN: u32 = 8;

/// Most members stored for the next start.
const PEERS_MAX: usize = 64;

/// With each this many members, periodic looks at all of them become rarer, up to the factor below.
const MEMBERS_PER_WATCH_STEP: usize = 40;
const WATCH_STEPS_MAX: usize = 10;

/// Deadlines and state of periodic work.
#[derive(Debug, Default)]
pub(super) struct Periodic {
    next_tick: Moment,

    next_reconnect: Moment,
    next_version_check: Moment,
    next_peers: Moment,
    peers: Vec<Identity>,

    /// Refused connections to confirm, and when.
    refusals: Vec<(Moment, Identity)>,
    leave: Option<(Moment, u32)>,
    /// Steps by which this node probes more slowly, because its timers fire late.
    slowness: u32,
    /// Whether a timer fired late since the last tick.
    has_lagged: bool,
}

impl Periodic {
    pub(super) fn new(now: Moment, next_tick: Moment, next_reconnect: Moment) -> Self {
        Self { next_tick, next_reconnect, next_peers: now + FIRST_PEERS_PERIOD, ..Self::default() }
    }

    pub(super) fn next_wake(&self) -> Moment {
        let usual = self.next_tick;
        if self.refusals.is_empty() && self.leave.is_none() {
            return usual;
        }
        let refusal = self.refusals.iter().map(|&(at, _)| at).min();
        let leave = self.leave.map(|(at, _)| at);
        [refusal, leave].into_iter().flatten().fold(usual, Ord::min)
    }
}

impl Cluster {
    /// The time between two looks at all members, for work that a small cluster does once in each
    /// `period`. Otherwise the cost of an idle node would grow with the size of the cluster.
    pub fn watch_period(&self, period: Duration) -> Duration {
        let steps = 1 + self.membership.active().len() / MEMBERS_PER_WATCH_STEP;
        period * steps.min(WATCH_STEPS_MAX) as u32
    }

    pub(super) fn handle_wake(&mut self, now: ClusterTime) {
        let at = now.at;
        if self.is_stopped {
            return;
        }
        self.handle_late_wake(at);
        self.membership.handle_due(at);
        if self.broadcast_queue.next().is_some_and(|next| next <= at) {
            self.broadcast_round(at);
        }
        self.digest_if_due(at);
        if self.periodic.next_tick <= at + TICK_EARLY {
            self.periodic.next_tick = at + TICK;
            self.tick(now);
        }
        self.join_if_due(at);
        if !self.pulls.is_empty() {
            self.retry_pulls(at);
        }
        if !self.catalogue.change_requests().is_empty() {
            self.send_change_requests(at);
        }
        if !self.periodic.refusals.is_empty() {
            self.confirm_due(at);
        }
        if let Some((due, rounds)) = self.periodic.leave
            && due <= at
        {
            self.leave_round(at, rounds);
        }
    }

    /// Handles a late wake-up. Time in which this node did not run must not count against others.
    fn handle_late_wake(&mut self, now: Moment) {
        let late = self.next_wake().map_or(Duration::ZERO, |due| now.since(due));
        if late > STALL {
            self.count("stalls");
            sometimes!("stall_noticed");
            self.membership.postpone(now, late);
        }
        if late > self.boot.timings.probe_rtt / 2 {
            self.lagged();
        }
    }

    /// Lengthens probe timeouts by one step, because this node's timers fire late. Answers that it
    /// misses may be its own fault. Each second without a late timer undoes one step.
    #[cold]
    fn lagged(&mut self) {
        self.count("loop_lags");
        sometimes!("slowness_raised");
        self.periodic.has_lagged = true;
        self.set_slowness((self.periodic.slowness + 1).min(SLOWNESS_MAX));
    }

    fn set_slowness(&mut self, slowness: u32) {
        self.periodic.slowness = slowness;
        self.membership.set_slowness(slowness);
    }

    /// Extra time that this node gives others to answer, as a multiple of the usual time; 0 is
    /// normal. Lifeguard calls this the local health multiplier.
    pub fn slowness(&self) -> u32 {
        self.periodic.slowness
    }

    /// Starts to leave, and sends `Leave` to every member three times.
    pub(super) fn begin_leave(&mut self, now: Moment) {
        mutant!(LeavesWithoutMessage, return self.end_leave());
        if !self.membership.has_left() {
            self.remember_peers(now);
            self.membership.leave(now);
            self.leave_round(now, LEAVE_ROUNDS);
        }
    }

    #[inline(never)]
    fn tick(&mut self, now: ClusterTime) {
        mutant!(RefiresTimerAtOnce, self.periodic.next_tick = now.at);
        let at = now.at;
        if !std::mem::take(&mut self.periodic.has_lagged) && self.periodic.slowness > 0 {
            sometimes!("slowness_lowered");
            self.set_slowness(self.periodic.slowness.saturating_sub(1));
        }
        self.membership.tick(at);
        let before = self.catalogue.own().ver;
        let producers = &mut self.producers;
        let catalogue = &mut self.catalogue;
        Registrar { producers, catalogue, now }.hide_silent();
        self.catalogue.collect(at, self.boot.seed);
        self.catalogue.collect_creations(now);
        self.own_changed(before, at);
        self.close_overdue(at);
        self.stalls.expire(at);
        self.review_catch_up(at);
        self.review_missing(at);
        if self.membership.has_left() {
            return;
        }
        if self.periodic.next_reconnect <= at {
            self.periodic.next_reconnect = at + self.boot.timings.reconnect_period;
            self.reconnect(at);
        }
        self.ask_for_announcements(at);
        self.ask_for_new_name(at);
        self.hurry_if_alone(at);
        self.draw_id_if_due(at);
        if self.periodic.next_version_check <= at + TICK_EARLY {
            self.periodic.next_version_check = at + self.watch_period(TICK);
            self.log_older_nodes();
        }
        if self.periodic.next_peers <= at {
            self.remember_peers(at);
            let has_some = !self.periodic.peers.is_empty();
            self.periodic.next_peers =
                at + if has_some { PEERS_PERIOD } else { FIRST_PEERS_PERIOD };
        }
    }

    /// Calls members that are down: one that is alive elsewhere, and a random one, more often if
    /// more members are down.
    fn reconnect(&mut self, now: Moment) {
        mutant!(NeverRetriesDeadMembers, return);
        if let Some(member) = self.membership.take_alive_elsewhere() {
            self.open_exchange(now, member.addr, Purpose::Sync);
        }
        let down = self.membership.down();
        let alive = self.membership.active().len() + 1;
        let is_due = !down.is_empty() && self.rng.random_range(0..alive) < down.len();
        if self.call_forgotten(now, is_due) || !is_due {
            return;
        }
        let at = self.rng.random_range(0..down.len());
        sometimes!("reconnect");
        self.open_exchange(now, down[at].addr, Purpose::Sync);
    }

    /// Calls a forgotten member, which may only be beyond a partition. Its side may have no seed
    /// that runs. It mostly gives way if the call to a member that is down `is_due`. Returns
    /// whether there was a call.
    fn call_forgotten(&mut self, now: Moment, is_due: bool) -> bool {
        let forgotten = self.membership.absences().addresses_to_call();
        let alive = self.membership.active().len() + 1;
        if forgotten.is_empty() || self.rng.random_range(0..alive) >= forgotten.len() {
            return false;
        }
        if is_due && !self.rng.random_ratio(1, FORGOTTEN_TURN) {
            return false;
        }
        // Most addresses of a fleet are gone for good, so the latest ones get half of the calls.
        let latest = forgotten.len().min(alive);
        let among = if self.rng.random() { latest } else { forgotten.len() };
        let at = self.rng.random_range(0..among);
        self.open_exchange(now, forgotten[at], Purpose::Sync);
        true
    }

    /// Compares everything with a member whose view differs, but not too often. Returns whether
    /// that has begun.
    pub(super) fn views_differ(&mut self, now: Moment, peer: Identity) -> bool {
        let members = self.membership.active().len();
        let begins =
            !self.membership.has_left() && self.schedule.try_sync(now, members, &self.boot.timings);
        if begins {
            self.open_exchange(now, peer.addr, Purpose::Sync);
        }
        begins
    }

    /// Compares everything with a member that only streams reach, in place of the lost digest.
    pub(super) fn compare_without_udp(&mut self, now: Moment, peer: Identity) {
        if self.schedule.try_sync_without_udp(now, self.membership.active().len()) {
            sometimes!("compared_without_udp");
            self.open_exchange(now, peer.addr, Purpose::Sync);
        }
    }

    /// The cluster size from which the number of sends of a broadcast is computed. In fast sync a
    /// node compares so often that half the sends are enough.
    pub(super) fn broadcast_cluster_size(&self, now: Moment, members: usize) -> usize {
        if self.schedule.is_fast_sync(now) { members.isqrt() } else { members }
    }

    fn remember_peers(&mut self, now: Moment) {
        // The next run may begin in a network partition, and must know that it lacks these.
        let silent = self.latest_silent_members(now).into_iter().map(|it| it.member);
        let members = silent.chain(self.membership.active().values().copied());
        let mut peers =
            Vec::from_iter(members.map(|it| Identity { renew: 0, ..it }).take(PEERS_MAX));
        peers.sort_unstable();
        if peers != self.periodic.peers && !peers.is_empty() {
            self.periodic.peers = peers.clone();
            sometimes!("peers_remembered");
            self.outputs.push_back(Output::PersistPeers(peers));
        }
    }

    #[inline(never)]
    fn send_change_requests(&mut self, now: Moment) {
        let active = self.membership.active();
        let due =
            self.catalogue.change_requests_mut().due(now, |owner| active.contains_key(&owner));
        for (change_request, attempt) in due {
            let is_late = buggify!("wish_late", self.boot.seed, now.0);
            let Some(owner) = self.membership.active().get(&change_request.owner).copied() else {
                // The other members keep the names of an owner that is gone.
                self.send_to_all(now, &Message::ChangeRequest(change_request));
                continue;
            };
            if !is_late {
                sometimes!("wish_sent");
                if attempt == Attempt::Late || self.membership.paths().lacks_udp_to(owner.node) {
                    self.send_by_stream(now, owner, Message::ChangeRequest(change_request.clone()));
                }
                self.send(owner.addr, Message::ChangeRequest(change_request));
            }
        }
    }

    /// Sends `message` to every member; by stream too where datagrams do not get through.
    fn send_to_all(&mut self, now: Moment, message: &Message) {
        for member in Vec::from_iter(self.membership.active().values().copied()) {
            self.send(member.addr, message.clone());
            if self.membership.paths().lacks_udp_to(member.node) {
                self.send_by_stream(now, member, message.clone());
            }
        }
    }

    /// Schedules a second connection to `identity`, which refused the first. In the pause (100 ms
    /// in a LAN), other nodes can report that the member answers them.
    pub(super) fn confirm_later(&mut self, now: Moment, identity: Identity) {
        self.membership.note_refused_connection(identity);
        let pause = self.boot.timings.probe_rtt / 2;
        self.periodic.refusals.push((now + pause, identity));
    }

    #[inline(never)]
    fn confirm_due(&mut self, now: Moment) {
        let (due, later) =
            self.periodic.refusals.iter().partition::<Vec<_>, _>(|(at, _)| *at <= now);
        self.periodic.refusals = later;
        for (_, identity) in due {
            if self.membership.has_refused_connection(&identity) {
                self.probe_by_stream(now, identity, ProbeAttempt::Confirmation);
            } else {
                self.count("refusals_outvoted");
            }
        }
    }

    #[inline(never)]
    fn leave_round(&mut self, now: Moment, rounds: u32) {
        if rounds == 0 || self.membership.active().is_empty() {
            return self.end_leave();
        }
        sometimes!("leave_told");
        self.send_leave(now);
        self.periodic.leave = Some((now + self.boot.timings.leave_round, rounds - 1));
    }

    /// Sends `Leave` to every member.
    pub(super) fn send_leave(&mut self, now: Moment) {
        self.send_to_all(now, &Message::Leave(self.membership.me()));
    }

    /// Finishes leaving. Nothing more is sent.
    fn end_leave(&mut self) {
        self.periodic.leave = None;
        self.event(ClusterEvent::Left);
        self.is_stopped = true;
    }
}
