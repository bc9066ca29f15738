//! Decides whether a member is dead. Another node's report is not enough: each node checks for
//! itself.
//!
//! A failed probe, a suspicion of another node and a report of death all begin a [`Check`]. Any
//! answer ends it: to a ping, through a third member, or by stream. So a node with a bad network
//! can lose its own members, but cannot take members from others.
//!
//! Nodes without a common neighbour, such as the ends of a chain, can take each other for down.
//! Their lookups may then change back and forth, and failovers can cause duplicates.
//!
//! The ideas are those of memberlist and of Lifeguard (Dadgar et al., arXiv:1707.00788).
//!
//! `docs/decisions/0009-who-is-believed-about-deaths.md` has the reasons. The times here are those
//! of the default profile, `lan`; `config.rs` has the others.
//!
//! ```text
//! foca's probe gets no ack in 200 ms
//!   three members ping it too, and Cluster::probe_by_stream calls it over TCP
//!     a hello comes back      it is alive; an exchange by stream replaces the lost digest
//!     the call is refused     twice, or once after another node's report: its process is gone,
//!                             and Cluster::probe_closed calls Membership::declare_down at once
//!     nothing in the period   it is a suspect, and a Check begins
//! Membership::run_checks      pings and calls the member in each period
//! Membership::decide          down after 3.5 s; sooner after reports by two nodes, later if
//!                             nobody is heard
//! Membership::sample          each failure begins checks of four more members
//! Catalogue::member_down      its producers leave /lookup; replication gets new Input::Members
//! ```
//!
//! Once two nodes have reported a death, a node waits only two more probes for the member. So a
//! cluster with mixed profiles detects it at about the pace of `lan`. Each failed probe makes a
//! node check more members, so many simultaneous failures are detected almost as fast as one.

use std::ops::Bound;

use foca::{Header, Member, Message, State, Timer};
use grapevine_protocol::Moment;

use super::checks::{Cause, Check, Step};
use super::effects::log_refusal;
use super::{BROADCASTS_MAX, Membership};
use crate::NodeId;
use crate::identity::Identity;

/// Members that are checked after each failure. If more than one in four is gone, the checks
/// multiply until they have reached all members.
const SAMPLE: usize = 4;

/// With this many members, it is likelier that this node is cut off than that all of them are dead.
const SILENT_MANY: usize = 3;

/// Up to this many checks also go through a third member. More are a sign of a partition, where
/// such probes only triple the traffic.
const INDIRECT_CHECKS_MAX: usize = 32;

/// The position in the members, which are sampled in turn.
#[derive(Debug, Default)]
pub(super) struct Sampling {
    last: Option<NodeId>,
    /// When the present turn began, and how many members it has taken. A turn takes each member
    /// once, and the next one begins after a suspicion's time, so that loss causes no storm.
    began: Moment,
    taken: usize,
}

impl Membership {
    /// Whether this node is checking that `identity` is alive.
    pub fn is_checking(&self, identity: &Identity) -> bool {
        self.checks.get(identity).is_some()
    }

    /// Whether this node is checking any member.
    pub(crate) fn has_checks(&self) -> bool {
        self.checks.len() > 0
    }

    /// Whether another node has reported the death of `identity`, which has not answered since.
    pub(crate) fn is_reported_dead(&self, identity: &Identity) -> bool {
        self.checks.get(identity).is_some_and(Check::is_reported)
    }

    /// Whether `update` says that a member is dead that is alive here, and needs a check. A node
    /// that reports its own death is leaving, and needs none.
    pub(super) fn is_death_report(&self, sender: NodeId, update: &Member<Identity>) -> bool {
        mutant!(TrustsDeathReport, return false);
        let dead = update.id();
        let is_same_run = |alive: &Identity| alive.epoch == dead.epoch && alive.addr == dead.addr;
        update.state() == State::Down
            && sender != dead.node
            && self.active.get(&dead.node).is_some_and(is_same_run)
    }

    /// Checks a member that `reporter` has declared dead.
    pub(super) fn handle_death_report(&mut self, reporter: NodeId, identity: Identity) {
        // The reporter may know a renewal that this node has missed.
        if self.active.get(&identity.node).is_some_and(|known| known.renew < identity.renew) {
            self.apply_own_update(Member::alive(identity), false);
        }
        if self.is_reported_dead(&identity) {
            return self.note_report(reporter, &identity);
        }
        if self.is_checking(&identity) {
            self.effects.failed_probes.push(identity);
        } else if let Some(member) = self.active_member(&identity) {
            self.begin_check(&member, Cause::Report);
        } else {
            return;
        }
        sometimes!("death_reported");
        self.note_report(reporter, &identity);
        // A live member renews its identity when it hears this. Then the reporter takes it back.
        self.send_packet(identity, Message::Gossip, &[Member::down(identity)]);
    }

    fn note_report(&mut self, reporter: NodeId, identity: &Identity) {
        if let Some(check) = self.checks.get_mut(identity) {
            check.note_report(reporter, &self.timings);
        }
    }

    /// Ends a check that `update` refutes, and begins one for a suspicion. foca has already applied
    /// the update.
    pub(super) fn handle_update(&mut self, update: &Member<Identity>) {
        let check = self.checks.get(update.id());
        if check.is_some_and(|check| update.incarnation() > check.incarnation()) {
            sometimes!("stale_timer_dropped");
            mutant!(IgnoresRefutation, self.send_packet(*update.id(), Message::TurnUndead, &[]));
            self.checks.remove(update.id().node);
        }
        if update.state() == State::Suspect {
            self.check_suspect(update.id(), Cause::Broadcast);
        }
    }

    /// Begins a check if foca suspects `identity`, and no check runs. Returns whether it began one.
    pub(super) fn check_suspect(&mut self, identity: &Identity, cause: Cause) -> bool {
        if self.is_checking(identity) {
            return false;
        }
        let suspect = self.active_member(identity).filter(|it| it.state() == State::Suspect);
        let Some(suspect) = suspect else { return false };
        self.begin_check(&suspect, cause);
        true
    }

    /// Takes a packet with `header` as a sign that the network works, and maybe as an answer.
    pub(super) fn handle_sign_of_life(&mut self, header: &Header<Identity>) {
        self.heard_at = self.effects.now;
        self.handle_update(&Member::new(header.src, header.src_incarnation, State::Alive));
        let (member, number) = match header.message {
            Message::Ack(number) => (header.src, number),
            Message::ForwardedAck { origin, probe_number } => (origin, probe_number),
            _ => return,
        };
        self.last_answered = Some(header.src);
        self.paths.answered_by_udp(member.node);
        if self.checks.get(&member).is_some_and(|check| check.number() == number) {
            self.checks.remove(member.node);
        }
    }

    /// Notes that a stream to `identity` is being opened.
    pub(crate) fn note_call(&mut self, identity: &Identity) {
        if let Some(check) = self.checks.get_mut(identity) {
            check.note_call();
        }
    }

    /// Notes that a member has answered a call by stream, so it is alive.
    pub(crate) fn answered_by_stream(&mut self, now: Moment, identity: Identity) {
        sometimes!("answered_by_stream");
        self.effects.advance(now);
        self.heard_at = now;
        let is_probed = self.effects.note_stream_answer(identity.node);
        if self.checks.remove(identity.node).is_some() && !is_probed {
            self.note_stream_only(identity);
        }
    }

    /// Ends foca's probe, just before foca judges it. An answer by stream counts as an ack.
    pub(super) fn end_probe(&mut self) {
        let Some(probe) = self.effects.probing.take() else { return };
        if self.active.get(&probe.member.node) != Some(&probe.member) {
            return;
        }
        if !probe.is_answered_by_stream {
            return self.paths.unanswered(probe.member.node, self.effects.now);
        }
        self.note_stream_only(probe.member);
        let src = probe.member;
        let dst = self.me();
        let message = Message::Ack(probe.number);
        let ack = super::packets::encode(&Header { src, src_incarnation: 0, dst, message }, &[]);
        log_refusal("answer by stream", self.foca.handle_data(&ack, &mut self.effects));
    }

    fn note_stream_only(&mut self, member: Identity) {
        self.paths.answered_by_stream(member.node, self.effects.now);
        if self.paths.lacks_udp_to(member.node) {
            self.stream_only = Some(member);
        }
    }

    /// Takes a member that has just answered by stream, and that datagrams do not reach.
    pub(crate) fn take_stream_only(&mut self) -> Option<Identity> {
        self.stream_only.take()
    }

    /// Checks a member without waiting for its turn, unless a check is running.
    pub(crate) fn check_member(&mut self, now: Moment, node: NodeId) {
        self.effects.advance(now);
        let identity = self.active.get(&node).filter(|identity| !self.is_checking(identity));
        if let Some(member) = identity.and_then(|identity| self.active_member(identity)) {
            self.begin_check(&member, Cause::Request);
        }
    }

    /// Checks a few more members at once, after one has failed.
    pub(crate) fn sample(&mut self) {
        let now = self.effects.now;
        if now.since(self.sampling.began) >= self.timings.suspicion {
            self.sampling.began = now;
            self.sampling.taken = 0;
        }
        let mut wanted = SAMPLE;
        while wanted > 0 && self.sampling.taken < self.active.len() {
            // Ids are random, and each node begins at its own. So nodes sample different members.
            let last = self.sampling.last.unwrap_or(self.me().node);
            let later = self.active.range((Bound::Excluded(last), Bound::Unbounded));
            let Some((_, &identity)) = later.chain(&self.active).next() else { return };
            self.sampling.last = Some(identity.node);
            self.sampling.taken += 1;
            if !self.is_checking(&identity)
                && let Some(member) = self.active_member(&identity)
            {
                sometimes!("member_sampled");
                self.begin_check(&member, Cause::Sample);
                wanted -= 1;
            }
        }
    }

    fn begin_check(&mut self, member: &Member<Identity>, cause: Cause) {
        // Far from the numbers of foca's own probes, which must not take these answers for theirs.
        let number = self.effects.last_probe_number.wrapping_add(128);
        self.checks.insert(Check::new(member, cause, number, &self.timings, self.effects.now));
    }

    /// Runs the rounds that are due.
    pub(super) fn run_checks(&mut self, now: Moment) {
        while let Some(mut check) = self.checks.take_due(now) {
            let identity = check.identity();
            if self.active.get(&identity.node) != Some(&identity) {
                continue;
            }
            let step = check.step(&self.timings, self.effects.slowness, now);
            if step == Step::Decide {
                self.decide(check);
                continue;
            }
            self.checks.insert(check);
            if step == Step::Suspect {
                self.begin_to_suspect(&check);
            }
            self.ping(&check, step);
        }
    }

    fn ping(&mut self, check: &Check, step: Step) {
        let target = check.identity();
        let probe_number = check.number();
        // A suspect may not have heard the broadcast. Its answer to this ping refutes it.
        let suspicion = [Member::new(target, check.incarnation(), State::Suspect)];
        let updates = if check.is_suspect() { &suspicion[..] } else { &[] };
        self.send_packet(target, Message::Ping(probe_number), updates);
        if step == Step::Ping {
            return;
        }
        self.effects.failed_probes.push(target);
        let is_helper = |id: &Identity| *id != target && self.active.get(&id.node) == Some(id);
        if let Some(helper) = self.last_answered.filter(is_helper)
            && self.checks.len() <= INDIRECT_CHECKS_MAX
        {
            self.send_packet(helper, Message::PingReq { target, probe_number }, &[]);
        }
    }

    fn begin_to_suspect(&mut self, check: &Check) {
        let suspect = Member::new(check.identity(), check.incarnation(), State::Suspect);
        self.apply_own_update(suspect, self.may_broadcast_result(check));
        if check.cause() == Cause::Sample {
            self.sample();
        }
    }

    /// Declares the member dead, unless the fault may be this node's.
    fn decide(&mut self, mut check: Check) {
        mutant!(NeverDeclaresDead, return);
        let identity = check.identity();
        if self.active_member(&identity).is_none_or(|it| it.incarnation() > check.incarnation()) {
            return;
        }
        if self.may_be_isolated(&check) && check.extend_once(&self.timings) {
            sometimes!("self_doubted");
            return self.checks.insert(check);
        }
        // Without UDP, pings prove nothing. The check waits until a stream is free.
        if self.paths.lacks_udp() && !check.was_called() {
            check.add_round(&self.timings);
            return self.checks.insert(check);
        }
        self.apply_own_update(Member::down(identity), self.may_broadcast_result(&check));
        self.send_packet(identity, Message::TurnUndead, &[]);
    }

    /// Whether the fault may be at this node: it has many members, and has heard none of them
    /// during `check`.
    fn may_be_isolated(&self, check: &Check) -> bool {
        self.heard_at <= check.began() && self.active.len() >= SILENT_MANY
    }

    /// Whether to broadcast the result of `check`. When many broadcasts wait, other nodes are
    /// quicker with their own checks.
    fn may_broadcast_result(&self, check: &Check) -> bool {
        !self.may_be_isolated(check) && self.foca.updates_backlog() < BROADCASTS_MAX
    }

    /// Takes back a member that is down, after it has completed an exchange by stream. Usually it
    /// has renewed its identity instead, but a node has only few renewals.
    pub(crate) fn revive(&mut self, now: Moment, identity: Identity) {
        let has_left = self.left.get(&identity.node).is_some_and(|&epoch| epoch >= identity.epoch);
        if self.has_left || has_left || self.active.contains_key(&identity.node) {
            return;
        }
        self.effects.advance(now);
        if self.foca.iter_membership_state().any(|member| *member.id() == identity) {
            sometimes!("member_revived");
            let forgotten = self.foca.handle_timer(Timer::RemoveDown(identity), &mut self.effects);
            log_refusal("revival", forgotten);
            self.apply_own_update(Member::alive(identity), false);
        }
    }

    /// foca's record of `identity`, if it is an active member.
    fn active_member(&self, identity: &Identity) -> Option<Member<Identity>> {
        self.active.get(&identity.node).filter(|known| *known == identity)?;
        self.foca.iter_members().find(|member| member.id() == identity).cloned()
    }
}
