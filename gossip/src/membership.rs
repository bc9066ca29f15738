//! Members of the cluster: foca, and what foca lacks.
//!
//! A *probe* is a ping that tests whether a member is alive. A *check* is a series of pings, and of
//! calls over TCP, by which a node decides for itself whether a member is dead.
//!
//! - foca trusts any report of a death, and its suspicions end by a timer. Here each node checks
//!   a suspect itself, by datagram and by stream (see `verdicts`).
//! - After a renewal of its own identity foca stays disconnected until a packet comes. An empty
//!   update at each tick reconnects foca.
//! - Members that are down are called again by stream, in any state of foca (see `cluster`).
//! - All members are sent by stream on joining and when two views differ, so one lost packet does
//!   no harm. foca's announcements are neither sent nor answered. Their answer is forty times as
//!   large, and goes to any address that the question names.
//! - The reply to an unknown sender has no more bytes than its packet (see `guard`).

mod absences;
mod changes;
mod checks;
mod departures;
mod effects;
mod guard;
mod packets;
mod paths;
mod verdicts;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use foca::{Foca, Member, NoCustomBroadcast, Runtime, State, Timer};
use grapevine_protocol::Moment;
use rand_xoshiro::Xoshiro256PlusPlus;

use self::effects::foca_config;
use crate::NodeId;
use crate::codec::SwimCodec;
use crate::config::Timings;
use crate::identity::Identity;
use crate::keyed::hash_words;
use crate::message::{Announcement, Liveness, MemberState};
use changes::{KnownMembers, STATES_FEW};
use checks::{Cause, Checks};
use effects::{Effects, log_refusal};
use paths::Paths;
use verdicts::Sampling;

pub use self::absences::Absences;
pub use self::departures::DEPARTURES_SHARED;
pub use self::guard::SwimRefusal;
pub use self::packets::Packets;

/// Most members known at once, those that are down included.
pub const MEMBERS_MAX: usize = 10_000;

/// Longest queue of broadcasts about members to which updates from a stream are added. Such a queue
/// takes a second: eight sends each, some thirty in a packet, three packets each 0.1 s.
const BROADCASTS_MAX: usize = 96;

/// Most renewals of the own identity in a minute. More would point to a conflict with another
/// process, not to false reports of this node's death.
const RENEWALS_PER_MINUTE_MAX: usize = 6;

/// A change that matters to the catalogue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Change {
    /// The member is active, in this epoch.
    Up(Identity),
    /// The member is down.
    Down(Identity),
    /// Another node took the member's address. This identity does not come back.
    Replaced(Identity),
    /// Another process has this node's id, in an epoch not below the own one. It is a forgotten
    /// earlier start of this node, or runs from a clone of its disk.
    DuplicateId(Identity),
}

/// The members of the cluster as this node sees them.
pub struct Membership {
    foca: Foca<Identity, SwimCodec, Xoshiro256PlusPlus, NoCustomBroadcast>,
    effects: Effects,
    /// Active members by node, without this node.
    active: BTreeMap<NodeId, Identity>,
    /// XOR of the hashes of all active members.
    active_hash: u64,
    /// Nodes that left, each with its epoch.
    left: BTreeMap<NodeId, u64>,
    /// The lowest of them that all members shared at the last tick, if there were too many.
    left_floor: Option<(u64, NodeId)>,
    absences: Absences,
    changes: Vec<Change>,
    /// foca's gossip timer, while there is nothing to broadcast. If it ran, it would wake an idle
    /// node ten times a second.
    parked_gossip: Option<Timer<Identity>>,
    timings: Timings,
    checks: Checks,
    sampling: Sampling,
    paths: Paths,
    /// When any member was last heard.
    heard_at: Moment,
    /// The member that has last answered a probe over UDP.
    last_answered: Option<Identity>,
    /// See [`take_stream_only`](Self::take_stream_only).
    stream_only: Option<Identity>,
    /// Members that are down here, and alive at the last node that has listed any such member.
    alive_elsewhere: Vec<Identity>,
    renewals: VecDeque<Moment>,
    has_left: bool,
    hash_key: u64,
    /// Cached [`view_hash`](Self::view_hash); `None` after a change.
    view_hash: Cell<Option<u64>>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("active", &self.active).finish_non_exhaustive()
    }
}

impl Membership {
    /// Creates a membership of this node alone.
    pub fn new(me: Identity, timings: &Timings, hash_key: u64, rng: Xoshiro256PlusPlus) -> Self {
        Self {
            foca: Foca::new(me, foca_config(timings), rng, SwimCodec),
            effects: Effects::default(),
            active: BTreeMap::new(),
            active_hash: 0,
            left: BTreeMap::new(),
            left_floor: None,
            absences: Absences::default(),
            changes: Vec::new(),
            parked_gossip: None,
            timings: timings.clone(),
            checks: Checks::default(),
            sampling: Sampling::default(),
            paths: Paths::default(),
            heard_at: Moment(0),
            last_answered: None,
            stream_only: None,
            alive_elsewhere: Vec::new(),
            renewals: VecDeque::new(),
            has_left: false,
            hash_key,
            view_hash: Cell::new(None),
        }
    }

    /// This node's identity.
    #[inline]
    pub fn me(&self) -> Identity {
        *self.foca.identity()
    }

    /// Active members other than this node, by node.
    #[inline]
    pub fn active(&self) -> &BTreeMap<NodeId, Identity> {
        &self.active
    }

    /// The results of this node's probes.
    pub(crate) fn paths(&self) -> &Paths {
        &self.paths
    }

    /// Whether this node has left the cluster.
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// Whether `node` is or was a member, or left.
    pub fn knows(&self, node: NodeId) -> bool {
        self.active.contains_key(&node)
            || self.left.contains_key(&node)
            || self.absences.last_process(node).is_some()
            || self.foca.iter_membership_state().any(|member| member.id().node == node)
    }

    /// Nodes that left, each with its epoch.
    #[inline]
    pub fn left(&self) -> &BTreeMap<NodeId, u64> {
        &self.left
    }

    /// For how long members have been down, and when they are forgotten.
    pub const fn absences(&self) -> &Absences {
        &self.absences
    }

    pub(crate) const fn absences_mut(&mut self) -> &mut Absences {
        &mut self.absences
    }

    /// Takes what another member knows of the times after which members are forgotten.
    pub(crate) fn take_announcements(&mut self, now: Moment, all: &[Announcement]) {
        for &Announcement { member, forget_after, down_for } in all {
            let has_left = self.left.get(&member.node).is_some_and(|&it| it >= member.epoch);
            if has_left || member.node == self.me().node || self.is_epoch_jump(&member) {
                continue;
            }
            let me = self.me();
            let mut running = self.active.values().chain([&me]);
            if let Some(down_for) = down_for
                && !running.any(|it| it.node == member.node || it.addr == member.addr)
            {
                self.absences.note_reported(now, member, down_for);
            }
            if self.knows(member.node) {
                self.absences.note_announced(&member, forget_after);
            }
        }
    }

    /// Fires every timer that is due.
    pub fn handle_due(&mut self, now: Moment) {
        self.effects.advance(now);
        while let Some(timer) = self.effects.next_due() {
            if self.has_left {
                continue;
            }
            if matches!(timer, Timer::PeriodicGossip(_)) && self.foca.updates_backlog() == 0 {
                self.parked_gossip = Some(timer);
                continue;
            }
            match timer {
                Timer::SendIndirectProbe { probed_id, .. } => self.effects.ack_is_late(probed_id),
                Timer::ProbeRandomMember(_) => self.end_probe(),
                _ => {}
            }
            log_refusal("failure detector timer", self.foca.handle_timer(timer, &mut self.effects));
            if let Some(suspect) = self.effects.suspected.take()
                && self.check_suspect(&suspect, Cause::Probe)
            {
                self.sample();
            }
        }
        self.run_checks(now);
        while let Some(dead) = self.effects.next_removal() {
            let members = self.foca.iter_membership_state().map(Member::id);
            let identity = members.copied().find(|id| effects::dead_member_key(id) == dead);
            let Some(identity) = identity else { continue };
            self.absences.note_dropped(&identity);
            let removed = self.foca.handle_timer(Timer::RemoveDown(identity), &mut self.effects);
            log_refusal("failure detector timer", removed);
        }
        self.after_foca();
    }

    /// Runs once a second. Reconnects foca if it is disconnected although it knows active members.
    pub fn tick(&mut self, now: Moment) {
        if !self.has_left {
            self.effects.advance(now);
            self.reconnect_foca();
            self.after_foca();
        }
        while self.renewals.front().is_some_and(|&at| now.since(at) > Duration::from_secs(60)) {
            self.renewals.pop_front();
        }
        self.paths.retain(|node| self.active.contains_key(node));
        for member in self.down_in_foca() {
            self.absences.note_down(now, member);
        }
        self.absences.expire(now, &self.active);
        self.drop_old_departures();
    }

    fn drop_old_departures(&mut self) {
        if self.left.len() <= DEPARTURES_SHARED {
            return;
        }
        self.left_floor = departures::lowest_shared(&self.left);
        let listed = BTreeSet::from_iter(self.foca.iter_membership_state().map(|it| it.id().node));
        let floor = self.left_floor;
        self.left.retain(|node, epoch| Some((*epoch, *node)) >= floor || listed.contains(node));
    }

    /// Applies members that an unnamed node lists; see [`apply_from`](Self::apply_from).
    pub fn apply(&mut self, now: Moment, states: &[MemberState], broadcast: bool) {
        self.apply_from(now, NodeId::default(), states, broadcast);
    }

    /// Applies the members that `sender` lists. A death counts only for an address that is known
    /// here, so dead members do not spread to new nodes. A member that is alive here is checked
    /// instead, unless the list comes from beyond a partition.
    pub fn apply_from(
        &mut self,
        now: Moment,
        sender: NodeId,
        states: &[MemberState],
        broadcast: bool,
    ) {
        self.effects.advance(now);
        if self.has_left {
            return;
        }
        let mut room = MEMBERS_MAX.saturating_sub(self.known_count());
        let me = self.me();
        let is_across_partition = self.is_across_partition(states);
        let states = self.possible_updates(states);
        let known = KnownMembers::new(self.foca.iter_membership_state(), &states);
        let alive_elsewhere = known.down_but_alive_in(&states);
        let accepted: Vec<Member<Identity>> = states
            .into_iter()
            .filter(|state| !self.is_epoch_jump(&state.identity))
            .map(Member::from)
            .filter(|m| m.id().addr == me.addr || known.would_apply(m))
            .filter(|m| !self.may_not_renew_for(m))
            .filter(|m| {
                let is_meant = m.state() != State::Down || known.has(&m.id().addr) || *m.id() == me;
                if !is_meant {
                    sometimes!("down_not_taught");
                }
                is_meant
            })
            .filter(|m| self.left.get(&m.id().node).is_none_or(|&epoch| m.id().epoch > epoch))
            .filter(|m| {
                let is_new = !known.has(&m.id().addr);
                let fits = !is_new || room > 0;
                room -= usize::from(is_new && fits);
                fits
            })
            .collect();
        if !alive_elsewhere.is_empty() {
            self.alive_elsewhere = alive_elsewhere;
        }
        let (mut reports, updates): (Vec<_>, Vec<_>) =
            accepted.into_iter().partition(|member| self.is_death_report(sender, member));
        if is_across_partition {
            reports.clear();
        }
        // If there is too much for broadcasts, other nodes find it by comparing views.
        let is_small = updates.len() <= STATES_FEW
            || self.foca.updates_backlog() + updates.len() <= BROADCASTS_MAX;
        let broadcast = broadcast && is_small;
        let applied = self.foca.apply_many(updates.iter().cloned(), broadcast, &mut self.effects);
        log_refusal("member update", applied);
        self.after_foca();
        self.update_checks(sender, &updates, &reports);
    }

    /// Begins and ends checks. foca has applied `updates`. It has not seen `reports`, which say
    /// that members are dead.
    fn update_checks(
        &mut self,
        sender: NodeId,
        updates: &[Member<Identity>],
        reports: &[Member<Identity>],
    ) {
        for update in updates {
            self.handle_update(update);
        }
        for report in reports {
            self.handle_death_report(sender, *report.id());
        }
    }

    /// Applies what this node has found out about a member.
    fn apply_own_update(&mut self, member: Member<Identity>, broadcast: bool) {
        let applied = self.foca.apply_many(std::iter::once(member), broadcast, &mut self.effects);
        log_refusal("own finding", applied);
        self.after_foca();
    }

    /// Marks the active member `identity` as down, and tells others.
    pub fn declare_down(&mut self, now: Moment, identity: Identity) {
        self.effects.advance(now);
        if !self.has_left {
            self.apply_own_update(Member::down(identity), true);
        }
    }

    /// Takes a member that is down here, although another node lists it as alive.
    pub(crate) fn take_alive_elsewhere(&mut self) -> Option<Identity> {
        let active = &self.active;
        let left = &self.left;
        self.alive_elsewhere.retain(|id| {
            !active.contains_key(&id.node) && left.get(&id.node).is_none_or(|&it| it < id.epoch)
        });
        self.alive_elsewhere.pop()
    }

    /// Records that `node` left in `epoch`. Returns false if that was known.
    pub fn mark_left(&mut self, now: Moment, node: NodeId, epoch: u64) -> bool {
        mutant!(ForgetsLeave, return true);
        if node == self.me().node || self.left.get(&node).is_some_and(|&known| known >= epoch) {
            return false;
        }
        let active = self.active.get(&node).copied();
        let is_shared = self.left_floor.is_none_or(|floor| floor < (epoch, node));
        if !self.knows(node) && (!is_shared || self.left.len() >= MEMBERS_MAX) {
            return false;
        }
        if active.is_none() {
            sometimes!("member_left_unheard");
        }
        if let Some(identity) = active.filter(|identity| identity.epoch <= epoch) {
            self.declare_down(now, identity);
        }
        self.left.insert(node, epoch);
        self.absences.note_left(node, epoch);
        self.view_hash.set(None);
        true
    }

    /// Takes a new identity, whose epoch is already on disk.
    pub fn change_identity(&mut self, now: Moment, identity: Identity) {
        self.effects.advance(now);
        self.view_hash.set(None);
        self.effects.forget_identity();
        log_refusal("identity change", self.foca.change_identity(identity, &mut self.effects));
        self.tick(now);
    }

    /// Tells a few members that this node leaves, and takes no part from then on.
    pub fn leave(&mut self, now: Moment) {
        self.effects.advance(now);
        if !self.has_left {
            log_refusal("leave", self.foca.leave_cluster(&mut self.effects));
            self.has_left = true;
            self.effects.clear_timers();
            self.checks = Checks::default();
        }
    }

    /// This node, with the incarnation that refutes all suspicions that it has heard.
    pub fn own_state(&self) -> MemberState {
        let incarnation = self.effects.incarnation;
        MemberState { identity: self.me(), incarnation, liveness: Liveness::Alive }
    }

    /// All known members and their states, this node first.
    pub fn states(&self) -> Vec<MemberState> {
        let others = self.foca.iter_membership_state().map(MemberState::from).map(|mut state| {
            // Any answer ends a check. But foca waits for a refutation, which never comes from a
            // member that has missed all news of the suspicion.
            if state.liveness == Liveness::Suspect && !self.is_checking(&state.identity) {
                state.liveness = Liveness::Alive;
            }
            state
        });
        std::iter::once(self.own_state()).chain(others).collect()
    }

    /// Number of known members, including dead ones, without this node.
    pub fn known_count(&self) -> usize {
        self.foca.iter_membership_state().len()
    }

    /// Other members that are down, did not leave, are not back under another address, and are not
    /// forgotten.
    pub fn down(&self) -> Vec<Identity> {
        let mut down = self.down_in_foca();
        down.retain(|member| !self.absences.is_forgotten(member));
        down.extend(self.absences.dropped());
        down
    }

    fn down_in_foca(&self) -> Vec<Identity> {
        // Usually no member is down. This check saves reading all members from cold memory.
        if self.foca.num_members() == self.known_count() {
            return Vec::new();
        }
        let down = self.foca.iter_membership_state().filter(|m| m.state() == State::Down);
        down.map(|member| *member.id())
            .filter(|id| self.left.get(&id.node).is_none_or(|&epoch| id.epoch > epoch))
            .filter(|id| id.node != self.me().node && !self.active.contains_key(&id.node))
            .collect()
    }

    /// Whether this run of `node` is known here, and is down.
    pub fn is_down(&self, node: NodeId, epoch: u64) -> bool {
        let mut down = self.foca.iter_membership_state().filter(|it| it.state() == State::Down);
        down.any(|member| member.id().node == node && member.id().epoch == epoch)
    }

    /// The highest epoch because of which `identity` cannot be accepted, if there is one.
    pub fn epoch_taken(&self, identity: &Identity) -> Option<u64> {
        let rivals = self.foca.iter_membership_state().map(Member::id).filter(|known| {
            (known.node == identity.node
                && (known.epoch > identity.epoch
                    || (known.epoch == identity.epoch && known.addr != identity.addr)))
                || (known.addr == identity.addr
                    && known.node != identity.node
                    && known.epoch >= identity.epoch)
        });
        let left = self.left.get(&identity.node).filter(|&&epoch| epoch >= identity.epoch);
        let me = self.me();
        let mine = (me.node == identity.node && me.epoch >= identity.epoch).then_some(me.epoch);
        rivals.map(|known| known.epoch).chain(left.copied()).chain(mine).max()
    }

    /// The highest epoch in `states` that outranks this node at its id or address. This node then
    /// came back with an older disk, and is ignored until it takes a greater epoch.
    pub fn outranked_by(&self, states: &[MemberState]) -> Option<u64> {
        let me = self.me();
        let rivals = states.iter().map(|state| state.identity).filter(|id| {
            (id.node == me.node && id.epoch > me.epoch)
                || (id.addr == me.addr && id.node != me.node && id.epoch >= me.epoch)
        });
        rivals.map(|id| id.epoch).max()
    }

    /// A hash of the active members and of the nodes that left. Equal views have equal hashes.
    pub fn view_hash(&self) -> u64 {
        if let Some(hash) = self.view_hash.get() {
            return hash;
        }
        debug_assert_eq!(
            self.active_hash,
            self.active.values().fold(0, |hash, id| hash ^ self.hash_of(id)),
            "it is kept up to date"
        );
        let mut hash = self.active_hash ^ self.hash_of(&self.me());
        let floor = departures::lowest_shared(&self.left);
        for (node, epoch) in
            self.left.iter().filter(|(node, epoch)| Some((**epoch, **node)) >= floor)
        {
            // Skips a node that has left and is back, because that node does not list itself as
            // having left.
            if self.active.get(node).is_some_and(|id| id.epoch > *epoch) {
                continue;
            }
            hash ^= hash_words(self.hash_key, [node.0, *epoch]);
        }
        self.view_hash.set(Some(hash));
        hash
    }

    fn hash_of(&self, id: &Identity) -> u64 {
        hash_words(self.hash_key, [id.node.0, id.epoch, u64::from(id.renew)])
    }

    /// Members to call by stream, because they did not answer a ping in time.
    pub fn take_failed_probes(&mut self) -> Vec<Identity> {
        std::mem::take(&mut self.effects.failed_probes)
    }

    /// Returns the changes since the last call, in order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// When the next timer is due.
    pub fn next_wake(&self) -> Option<Moment> {
        self.effects.next_wake().into_iter().chain(self.checks.next_wake()).min()
    }

    /// Delays timers by `stall`, a time in which the process did not run. Timers that were set
    /// after the stall are not delayed.
    pub fn postpone(&mut self, now: Moment, stall: Duration) {
        self.effects.advance(now);
        self.effects.postpone(stall);
    }

    /// Makes this node probe less often and wait longer for answers, because it is slow itself.
    /// `slowness` times the usual time is added; 0 is normal.
    pub fn set_slowness(&mut self, slowness: u32) {
        self.effects.slowness = slowness;
    }

    /// Returns how many replies to strangers were cut or withheld since the last call.
    pub(crate) fn take_limited_replies(&mut self) -> u64 {
        std::mem::take(&mut self.effects.limited_replies)
    }

    /// Reconnects foca after a renewal, because foca waits for a packet before it probes again. An
    /// empty update is enough.
    fn reconnect_foca(&mut self) {
        mutant!(StopsProbingAfterRenewal, return);
        let applied = self.foca.apply_many(std::iter::empty(), false, &mut self.effects);
        log_refusal("reconnect after renewal", applied);
    }

    /// Runs after every call into foca, and handles what changed.
    fn after_foca(&mut self) {
        if std::mem::take(&mut self.effects.renewed) {
            self.after_renewal();
        }
        if self.foca.updates_backlog() > 0
            && let Some(timer) = self.parked_gossip.take()
        {
            let delay = self.timings.broadcast_delay;
            (&mut self.effects).submit_after(timer, delay);
        }
        if std::mem::take(&mut self.effects.is_dirty) {
            self.apply_events();
        }
    }
}
