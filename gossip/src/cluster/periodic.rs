//! Periodic work: rounds of rumours and digests, housekeeping, and leaving.

use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt;
use rand_xoshiro::Xoshiro256PlusPlus;

use super::{Cluster, ClusterEvent, Output};
use crate::NodeId;
use crate::cluster::ClusterTime;
use crate::config::{DIGEST_NODES_FEW, Timings};
use crate::identity::Identity;
use crate::message::{Message, Purpose};
use crate::registrar::Registrar;
use crate::wish::Wish;

/// Time between two housekeeping ticks.
const TICK: Duration = Duration::from_secs(1);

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

/// The same while no list is stored.
const FIRST_PEERS_PERIOD: Duration = Duration::from_secs(2);

/// How long a process is young after it found the cluster. A young process compares about as often
/// as it sends rumours. When many nodes start at once, deltas arrive before their owners are known.
const YOUNG: Duration = Duration::from_secs(2);

/// How much longer a process stays young after a comparison that shows a difference. This is time
/// for the next exchange by stream among a thousand members.
const YOUNG_STAY: Duration = Duration::from_secs(1);

/// Longest time that a process stays young. A thousand nodes that start at once find each other in
/// half of it.
const YOUNG_MAX: Duration = Duration::from_secs(6);

/// Shortest pause per member between exchanges by a young process: 0.2 s among 200, 1 s among 1000.
/// So the stream traffic of all nodes grows no faster than the cluster.
const YOUNG_PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);

/// Equal comparisons in a row after which a process is no longer young. About ten come in a second
/// while all processes are young.
const EQUAL_MANY: u32 = 8;

/// Up to this many members nothing is delayed to save traffic, because traffic costs little.
const MEMBERS_FEW: usize = 32;

/// Above this many members nothing is delayed either. When two halves meet, more changes come than
/// rumours pass on (128), and streams are quickest. At 1000 nodes the delay made a heal take 7.3 s
/// instead of 3.3 s.
const MEMBERS_MANY: usize = 256;

/// If an exchange by stream may begin within this time, many heads are not sent by datagram.
const EXCHANGE_NEAR: Duration = Duration::from_millis(300);

/// How long rumours take to bring news of a member to all others, even among a thousand.
const RUMOURS_TAKE: Duration = Duration::from_secs(1);

/// Views that differ for longer than this are compared even while members come and go.
const RUMOURS_TAKE_MAX: Duration = Duration::from_secs(4);

/// Most members stored for the next start.
const PEERS_MAX: usize = 64;

/// Deadlines and state of periodic work.
#[derive(Debug, Default)]
pub(super) struct Periodic {
    next_tick: Moment,
    pub(super) next_digest: Moment,
    next_reconnect: Moment,
    next_peers: Moment,
    peers: Vec<std::net::SocketAddr>,
    /// Members that still get a digest in this round.
    pub(super) digest_order: Vec<NodeId>,
    /// Refused connections to confirm, and when.
    refusals: Vec<(Moment, Identity)>,
    leave: Option<(Moment, u32)>,
    /// Steps by which this node probes more slowly, because its timers fire late.
    slowness: u32,
    /// Whether a timer fired late since the last tick.
    has_lagged: bool,
    /// Until when this process is young; see [`YOUNG`] and [`YOUNG_STAY`].
    young_until: Moment,
    /// Comparisons in a row that showed no difference.
    equal: u32,
    /// When this process stops being young at the latest; see [`YOUNG_MAX`].
    grown_at: Moment,
    /// Whether some tick found this process no longer young.
    has_grown: bool,
    /// When everything was last compared by stream.
    pub(super) synced_at: Option<Moment>,
    /// Since when digests have shown that views differ.
    pub(super) differs_since: Option<Moment>,
}

impl Periodic {
    pub(super) fn new(timings: &Timings, now: Moment, rng: &mut Xoshiro256PlusPlus) -> Self {
        let mut soon = |period: Duration| now + period.mul_f64(rng.random_range(0.0..1.0));
        Self {
            next_tick: soon(TICK),
            next_digest: soon(timings.digest_period),
            next_reconnect: soon(timings.reconnect_period),
            next_peers: now + FIRST_PEERS_PERIOD,
            young_until: now + YOUNG,
            grown_at: now + YOUNG_MAX,
            ..Self::default()
        }
    }

    pub(super) fn next_wake(&self) -> Moment {
        let usual = self.next_tick.min(self.next_digest);
        if self.refusals.is_empty() && self.leave.is_none() {
            return usual;
        }
        let refusal = self.refusals.iter().map(|&(at, _)| at).min();
        let leave = self.leave.map(|(at, _)| at);
        [refusal, leave].into_iter().flatten().fold(usual, Ord::min)
    }
}

impl Cluster {
    pub(super) fn handle_wake(&mut self, now: ClusterTime) {
        let at = now.at;
        if self.is_stopped {
            return;
        }
        self.excuse_lateness(at);
        self.membership.handle_due(at);
        if self.spread.next().is_some_and(|next| next <= at) {
            self.spread_round(at);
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
        if !self.catalogue.wishes_ref().is_empty() {
            self.send_wishes(at);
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
    fn excuse_lateness(&mut self, now: Moment) {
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

    /// Judges others more slowly by one step, because this node's timers fire late. Answers that it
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

    /// Extra time that this node gives others, as a multiple of the usual time; 0 is normal.
    pub fn slowness(&self) -> u32 {
        self.periodic.slowness
    }

    /// Starts to leave, and sends `Leave` to every member three times.
    pub(super) fn begin_leave(&mut self, now: Moment) {
        mutant!(N07, return self.end_leave());
        if !self.membership.has_left() {
            self.remember_peers();
            self.membership.leave(now);
            self.leave_round(now, LEAVE_ROUNDS);
        }
    }

    #[inline(never)]
    fn tick(&mut self, now: ClusterTime) {
        mutant!(X08, self.periodic.next_tick = now.at);
        let at = now.at;
        if !std::mem::take(&mut self.periodic.has_lagged) && self.periodic.slowness > 0 {
            sometimes!("slowness_lowered");
            self.set_slowness(self.periodic.slowness.saturating_sub(1));
        }
        self.periodic.has_grown |= !self.is_young(at);
        self.membership.tick(at);
        self.pace_rumours(at);
        let before = self.catalogue.own().ver;
        let (producers, catalogue) = (&mut self.producers, &mut self.catalogue);
        Registrar { producers, catalogue, now }.hide_silent();
        self.catalogue.collect(at, self.boot.seed);
        self.own_changed(before, at);
        self.close_overdue(at);
        if self.membership.has_left() {
            return;
        }
        if self.periodic.next_reconnect <= at {
            self.periodic.next_reconnect = at + self.boot.timings.reconnect_period;
            self.reconnect(at);
        }
        self.hurry_if_alone(at);
        self.draw_id_if_due(at);
        self.choose_version();
        if self.periodic.next_peers <= at {
            self.remember_peers();
            let has_some = !self.periodic.peers.is_empty();
            self.periodic.next_peers =
                at + if has_some { PEERS_PERIOD } else { FIRST_PEERS_PERIOD };
        }
    }

    /// Calls a random member that is down, more often if more members are down.
    fn reconnect(&mut self, now: Moment) {
        mutant!(M01, return);
        let down = self.membership.down();
        let alive = self.membership.active().len() + 1;
        if down.is_empty() || self.rng.random_range(0..alive) >= down.len() {
            return;
        }
        // All pending calls get through at once when a partition ends, so large clusters allow one.
        if alive + down.len() > DIGEST_NODES_FEW && self.is_calling() {
            return;
        }
        let at = self.rng.random_range(0..down.len());
        sometimes!("reconnect");
        self.open_exchange(now, down[at].addr, Purpose::Sync);
    }

    /// Compares everything with a member whose view differs, but not too often. Returns whether
    /// that has begun.
    pub(super) fn views_differ(&mut self, now: Moment, peer: Identity) -> bool {
        let pause = self.views_pause(now);
        let due = self.periodic.synced_at.is_none_or(|at| now.since(at) >= pause);
        let begins = due && !self.membership.has_left();
        if begins {
            self.periodic.synced_at = Some(now);
            self.open_exchange(now, peer.addr, Purpose::Sync);
        }
        begins
    }

    /// Whether rumours will probably remove a difference of views, because members have just
    /// changed. A young process has more to catch up with than rumours carry.
    pub(super) fn is_carried(&mut self, now: Moment) -> bool {
        let since = *self.periodic.differs_since.get_or_insert(now);
        let is_fresh = now.since(self.membership.changed_at()) < RUMOURS_TAKE;
        let is_carried = is_fresh && now.since(since) < RUMOURS_TAKE_MAX && !self.is_young(now);
        is_carried && self.saves_streams(now)
    }

    /// Whether to delay exchanges to save streams. A process that still looks for its cluster does
    /// not delay them. Small clusters need no savings, and large ones need the streams.
    fn saves_streams(&self, now: Moment) -> bool {
        self.periodic.has_grown && self.is_middling(now)
    }

    /// Whether the cluster has a medium size: saving traffic is worthwhile, and a short delay does
    /// little harm.
    pub(super) fn is_middling(&self, now: Moment) -> bool {
        (MEMBERS_FEW + 1..=MEMBERS_MANY).contains(&self.membership.known_count())
            || buggify!("few_save_streams", self.boot.seed, now.0)
    }

    /// The cluster size from which the number of sends of a rumour is computed. A young process
    /// compares so often that half the sends or fewer are enough.
    pub(super) fn members_to_tell(&self, now: Moment, members: usize) -> usize {
        match (self.is_young(now), self.is_middling(now)) {
            (false, _) => members,
            (true, false) => members.isqrt(),
            (true, true) => members.isqrt() / 2,
        }
    }

    /// Sets the pace of rumours about members. Rumours about sections do not depend on it.
    fn pace_rumours(&mut self, now: Moment) {
        let are_slow = !self.is_young(now) && self.is_middling(now);
        self.membership.slow_rumours(are_slow);
    }

    /// Records an exchange that either side began, so that the next one can wait.
    pub(super) fn compared(&mut self, now: Moment) {
        if self.saves_streams(now) {
            self.periodic.synced_at = Some(now);
        }
    }

    /// Whether a call from `called` is no longer needed when it gets through. Everything was
    /// compared in the meantime, and the news is spreading. When a partition ends, all calls across
    /// it get through at once.
    pub(super) fn is_outdated(&self, now: Moment, called: Moment) -> bool {
        let recent = 2 * self.boot.timings.spread_period;
        let is_recent = |at| at > called && now.since(at) < recent;
        self.saves_streams(now) && self.periodic.synced_at.is_some_and(is_recent)
    }

    /// Makes this process young, so that it compares more often.
    pub(super) fn grow_young(&mut self, now: Moment) {
        let period = self.boot.timings.spread_period;
        self.periodic.young_until = now + YOUNG;
        self.pace_rumours(now);
        self.periodic.equal = 0;
        self.periodic.grown_at = now + YOUNG_MAX;
        self.periodic.next_digest = self.periodic.next_digest.min(now + period);
    }

    /// Keeps a young process young for longer, after a comparison that showed a difference.
    pub(super) fn stay_young(&mut self, now: Moment) {
        self.periodic.equal = 0;
        if self.is_young(now) {
            let until = (now + YOUNG_STAY).min(self.periodic.grown_at);
            self.periodic.young_until = self.periodic.young_until.max(until);
        }
    }

    /// Counts a comparison without a difference. After [`EQUAL_MANY`] a process is no longer young.
    pub(super) fn was_equal(&mut self, now: Moment) {
        self.periodic.equal = self.periodic.equal.saturating_add(1);
        if self.periodic.equal >= EQUAL_MANY && self.saves_streams(now) && self.is_young(now) {
            self.periodic.young_until = now;
        }
    }

    /// Whether a young process may soon compare everything by stream again. That exchange brings
    /// all that differs.
    pub(super) fn exchange_is_near(&self, now: Moment) -> bool {
        let near = self.views_pause(now).saturating_sub(EXCHANGE_NEAR);
        self.saves_streams(now)
            && self.is_young(now)
            && self.periodic.synced_at.is_none_or(|at| now.since(at) >= near)
    }

    pub(super) fn is_young(&self, now: Moment) -> bool {
        now < self.periodic.young_until
    }

    /// Shortest pause between two exchanges that this node begins to compare views.
    fn views_pause(&self, now: Moment) -> Duration {
        let usual = self.boot.timings.reconnect_period;
        if !self.is_young(now) {
            return usual;
        }
        let members = u32::try_from(self.membership.active().len()).unwrap_or(u32::MAX);
        let mut pause = YOUNG_PAUSE_PER_MEMBER.saturating_mul(members);
        // Few processes still differ by now, so shorter pauses do no harm.
        if now + (YOUNG_MAX - YOUNG) > self.periodic.grown_at {
            pause /= 3;
        }
        pause.max(2 * self.boot.timings.spread_period).min(usual)
    }

    fn remember_peers(&mut self) {
        let active = self.membership.active().values();
        let mut peers: Vec<_> = active.map(|id| id.addr).take(PEERS_MAX).collect();
        peers.sort_unstable();
        if peers != self.periodic.peers && !peers.is_empty() {
            self.periodic.peers = peers.clone();
            sometimes!("peers_remembered");
            self.outputs.push_back(Output::PersistPeers(peers));
        }
    }

    #[inline(never)]
    fn send_wishes(&mut self, now: Moment) {
        let active = self.membership.active();
        let due = self.catalogue.wishes().due(now, |owner| active.contains_key(&owner));
        for wish in due {
            let is_late = buggify!("wish_late", self.boot.seed, now.0);
            let Some(owner) = self.membership.active().get(&wish.owner).copied() else {
                self.relay(&wish);
                continue;
            };
            if !is_late {
                sometimes!("wish_sent");
                self.send(owner.addr, Message::Wish(wish));
            }
        }
    }

    /// Tells all members of a deletion whose owner is gone, because they keep its names.
    fn relay(&mut self, wish: &Wish) {
        for member in Vec::from_iter(self.membership.active().values().copied()) {
            self.send(member.addr, Message::Wish(wish.clone()));
        }
    }

    /// Schedules a second connection to `identity`, which refused the first. In the pause (100 ms
    /// in a LAN), other nodes can report that the member answers them.
    pub(super) fn confirm_later(&mut self, now: Moment, identity: Identity) {
        self.membership.doubt(identity);
        let pause = self.boot.timings.probe_rtt / 2;
        self.periodic.refusals.push((now + pause, identity));
    }

    #[inline(never)]
    fn confirm_due(&mut self, now: Moment) {
        let (due, later) =
            self.periodic.refusals.iter().partition::<Vec<_>, _>(|(at, _)| *at <= now);
        self.periodic.refusals = later;
        for (_, identity) in due {
            if self.membership.is_doubted(&identity) {
                self.confirm_refusal(now, identity, 2);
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
        self.say_goodbye();
        self.periodic.leave = Some((now + self.boot.timings.leave_round, rounds - 1));
    }

    /// Sends `Leave` to every member.
    pub(super) fn say_goodbye(&mut self) {
        for member in Vec::from_iter(self.membership.active().values().copied()) {
            self.send(member.addr, Message::Leave(self.membership.me()));
        }
    }

    /// Finishes leaving. Nothing more is sent.
    fn end_leave(&mut self) {
        self.periodic.leave = None;
        self.event(ClusterEvent::Left);
        self.is_stopped = true;
    }
}
