//! Collects what foca asks for: packets, timers and notifications.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Notification, Runtime, Timer};
use grapevine_protocol::Moment;
use siphasher::sip::SipHasher13;

use super::Membership;
use super::packets::Packets;
use crate::NodeId;
use crate::cluster::STALL;
use crate::config::Timings;
use crate::identity::Identity;

/// Most members whose refused connections are remembered. Fewer than this can be probed by stream.
const REFUSED_MAX: usize = 64;

/// For how long foca has a member that is down. Dropping the dead early makes broadcasts about them
/// endless (caio/foca#19). The list of members goes by `forget_after` instead (see `absences`).
const DEAD_KEPT: Duration = Duration::from_secs(24 * 3600);

/// foca searches all members for each update, and streams carry them all. So beyond this many dead
/// ones, the oldest are kept only for the shorter time.
const DEAD_MANY: usize = 512;
const DEAD_KEPT_MIN: Duration = Duration::from_secs(600);

/// The order of timers that are due together, which is the same as in foca.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum TimerKind {
    IndirectProbe,
    NextProbe,
    Periodic,
}

/// Timers fire in the order of these fields.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct TimerKey {
    due: Moment,
    kind: TimerKind,
    /// Timers are numbered in the order in which they were set.
    number: u64,
}

/// What foca asked for, in order.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) now: Moment,
    /// When the process last resumed after a stall, and the number of the last timer set before.
    resumed: (Moment, u64),
    pub(super) sends: Packets,
    /// The index of the probe in `sends`, and its target, if there is a probe.
    pub(super) ping: Option<(usize, Identity)>,
    /// Sorted by deadline, the next timer last. Usually there are three. A ring buffer that once
    /// grew in a partition would cycle through cold memory.
    timers: Vec<(TimerKey, Timer<Identity>)>,
    timer_count: u64,
    /// When foca drops each member that is down, in order: a day after its death. In a partition
    /// half of the cluster is down, and full timers would need most of the memory.
    dead_members: VecDeque<(Moment, u64)>,
    /// Whether this node or a member changed.
    pub(super) is_dirty: bool,
    /// Identities that came, went or were replaced, in order.
    pub(super) events: Vec<FocaEvent>,
    pub(super) renewed: bool,
    /// Whether foca accepted the current packet.
    pub(super) has_received: bool,
    /// Members that did not answer a ping in time.
    pub(super) failed_probes: Vec<Identity>,
    /// Members whose machines refused a connection, and that were not heard of since.
    refused: Vec<Identity>,
    /// foca's probe, until a datagram answers it.
    pub(super) probing: Option<Probe>,
    pub(super) last_probe_number: foca::ProbeNumber,
    /// The member for which foca has just asked for a suspicion timer. A check takes its place.
    pub(super) suspected: Option<Identity>,
    /// This node's incarnation in the last packet sent. Each refuted suspicion raises it.
    pub(super) incarnation: u16,
    /// See [`Membership::set_slowness`].
    pub(super) slowness: u32,
    /// Number of replies that were cut or withheld.
    pub(super) limited_replies: u64,
}

/// A probe of foca.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) member: Identity,
    pub(super) number: foca::ProbeNumber,
    pub(super) is_answered_by_stream: bool,
}

/// A change of members that foca has reported.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FocaEvent {
    Up(Identity),
    Down(Identity),
    /// An identity of the second node has replaced one of the first.
    Renamed(NodeId, NodeId),
}

impl FocaEvent {
    /// The nodes that changed; twice the same if there is only one.
    pub(super) const fn nodes(&self) -> [NodeId; 2] {
        match *self {
            Self::Up(id) | Self::Down(id) => [id.node; 2],
            Self::Renamed(old, new) => [old, new],
        }
    }
}

impl Effects {
    fn record(&mut self, event: FocaEvent) {
        self.is_dirty = true;
        self.events.push(event);
    }

    /// Sets the current time, and notes the end of a stall.
    pub(super) fn advance(&mut self, now: Moment) {
        if now.since(self.now) > STALL {
            self.resumed = (now, self.timer_count);
        }
        self.now = now;
    }

    /// Delays every timer that was set before the last stall, by its length. Packets that waited
    /// are handled before the late wake-up, and their timers are on time.
    pub(super) fn postpone(&mut self, by: Duration) {
        let (resumed, last) = self.resumed;
        let is_old = |number| number <= last || self.now.since(resumed) >= by;
        for (key, _) in &mut self.timers {
            if is_old(key.number) {
                key.due = key.due + by;
            }
        }
        self.timers.sort_unstable_by_key(|(key, _)| Reverse(*key));
        for (at, _) in &mut self.dead_members {
            *at = *at + by;
        }
    }

    /// Schedules a call to `member` by stream, unless it has answered foca's probe.
    pub(super) fn ack_is_late(&mut self, member: Identity) {
        if self.probing.is_some_and(|probe| probe.member == member) {
            self.failed_probes.push(member);
        }
    }

    /// Notes an answer by stream from `member`. Returns whether foca's probe waits for it.
    pub(super) fn note_stream_answer(&mut self, member: NodeId) -> bool {
        let Some(probe) = self.probing.as_mut().filter(|it| it.member.node == member) else {
            return false;
        };
        probe.is_answered_by_stream = true;
        true
    }

    /// Whether an ack with this number from `member` answers foca's probe.
    fn is_awaited(&self, member: &Identity, number: foca::ProbeNumber) -> bool {
        self.probing.is_some_and(|it| it.member.node == member.node && it.number == number)
    }

    /// Forgets what foca forgets with a new identity.
    pub(super) fn forget_identity(&mut self) {
        self.incarnation = 0;
        self.probing = None;
    }

    /// Delays the timer for indirect probes until the next probe, because the member answered. foca
    /// still needs the timer, but an idle node wakes two times a second less.
    fn answered(&mut self) {
        self.probing = None;
        let position = |kind| self.timers.iter().position(|(key, _)| key.kind == kind);
        let Some(indirect) = position(TimerKind::IndirectProbe) else { return };
        let Some(next) = position(TimerKind::NextProbe) else { return };
        let next_due = self.timers[next].0.due;
        let (key, timer) = self.timers.remove(indirect);
        self.set(TimerKey { due: next_due.max(key.due), ..key }, timer);
    }

    fn set(&mut self, key: TimerKey, timer: Timer<Identity>) {
        let at = self.timers.partition_point(|(other, _)| *other > key);
        self.timers.insert(at, (key, timer));
    }

    /// Takes the next timer that is due.
    pub(super) fn next_due(&mut self) -> Option<Timer<Identity>> {
        let now = self.now;
        self.timers.pop_if(|(key, _)| key.due <= now).map(|(_, timer)| timer)
    }

    /// Takes the [`dead_member_key`] of the next member that foca is due to drop.
    pub(super) fn next_removal(&mut self) -> Option<u64> {
        let is_crowded = self.dead_members.len() > DEAD_MANY;
        let now = if is_crowded { self.now + (DEAD_KEPT - DEAD_KEPT_MIN) } else { self.now };
        let (_, dead) = self.dead_members.pop_front_if(|&mut (at, _)| at <= now)?;
        Some(dead)
    }

    /// When the next timer is due.
    pub(super) fn next_wake(&self) -> Option<Moment> {
        let timer = self.timers.last().map(|(key, _)| key.due);
        let forgetting = self.dead_members.front().map(|&(at, _)| at);
        timer.into_iter().chain(forgetting).min()
    }

    /// Removes all timers.
    pub(super) fn clear_timers(&mut self) {
        self.timers.clear();
        self.dead_members.clear();
    }
}

/// Logs an error that foca returned for `what`.
pub(super) fn log_refusal(what: &'static str, result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, what, "failure detector refuses");
    }
}

/// A hash of a member that is down. Hashes save memory when a partition needs one for half of a
/// cluster.
pub(super) fn dead_member_key(identity: &Identity) -> u64 {
    let mut hasher = SipHasher13::new();
    identity.hash(&mut hasher);
    hasher.finish()
}

impl Membership {
    /// Notes that the machine of `identity` has refused a connection. A firewall may be the cause,
    /// so any sign of life from the member cancels this.
    pub(crate) fn note_refused_connection(&mut self, identity: Identity) {
        if !self.has_refused_connection(&identity) && self.effects.refused.len() < REFUSED_MAX {
            self.effects.refused.push(identity);
        }
    }

    /// Whether `identity` has refused a connection, and was not heard of since.
    pub(crate) fn has_refused_connection(&self, identity: &Identity) -> bool {
        self.effects.refused.contains(identity)
    }

    /// Forgets that `identity` has refused a connection.
    pub(crate) fn forget_refused_connection(&mut self, identity: &Identity) {
        self.effects.refused.retain(|id| id != identity);
    }

    /// Whether the next probe is scheduled, which is so while there are members to probe.
    pub fn is_probing(&self) -> bool {
        self.effects.timers.iter().any(|(_, timer)| matches!(timer, Timer::ProbeRandomMember(_)))
    }
}

impl Runtime<Identity> for &mut Effects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(id) => self.record(FocaEvent::Up(*id)),
            Notification::MemberDown(id) => self.record(FocaEvent::Down(*id)),
            Notification::Rename(old, new) => self.record(FocaEvent::Renamed(old.node, new.node)),
            Notification::Active | Notification::Idle | Notification::Defunct => {
                self.is_dirty = true
            }
            Notification::Rejoin(_) => {
                self.is_dirty = true;
                self.renewed = true;
                self.forget_identity();
            }
            Notification::ProbeFailed(..) => {}
            Notification::DataSent(header) => {
                if header.src_incarnation > self.incarnation {
                    sometimes!("suspicion_refuted");
                }
                self.incarnation = header.src_incarnation;
                if let foca::Message::Ping(number) = header.message {
                    let member = header.dst;
                    self.probing = Some(Probe { member, number, is_answered_by_stream: false });
                    self.last_probe_number = number;
                    // foca notifies after it has sent the packet.
                    self.ping = Some((self.sends.len().saturating_sub(1), header.dst));
                }
            }
            Notification::DataReceived(header) => {
                self.has_received = true;
                if !self.refused.is_empty() {
                    let origin = match header.message {
                        foca::Message::ForwardedAck { origin, .. } => origin,
                        _ => header.src,
                    };
                    self.refused.retain(|id| *id != header.src && *id != origin);
                }
                match header.message {
                    foca::Message::Ack(number) if self.is_awaited(&header.src, number) => {
                        self.answered();
                    }
                    foca::Message::ForwardedAck { origin, probe_number }
                        if self.is_awaited(&origin, probe_number) =>
                    {
                        self.probing = None;
                    }
                    _ => {}
                }
            }
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.sends.push((to.addr, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        let (kind, after) = match event {
            Timer::RemoveDown(identity) => {
                return self.dead_members.push_back((self.now + after, dead_member_key(&identity)));
            }
            Timer::ChangeSuspectToDown { member_id, .. } => {
                self.suspected = Some(member_id);
                return;
            }
            // These two are submitted together. The same factor keeps their order.
            Timer::SendIndirectProbe { .. } => {
                (TimerKind::IndirectProbe, after * (1 + self.slowness))
            }
            Timer::ProbeRandomMember(_) => (TimerKind::NextProbe, after * (1 + self.slowness)),
            Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_) => (TimerKind::Periodic, after),
        };
        self.timer_count += 1;
        self.set(TimerKey { due: self.now + after, kind, number: self.timer_count }, event);
    }
}

/// Largest packet of the failure detector: a datagram without envelope, length of the packet, and
/// room for an authentication tag.
pub(super) const SWIM_BYTES_MAX: usize = 1176;

pub(super) fn foca_config(timings: &Timings) -> foca::Config {
    let three = NonZeroUsize::new(3).expect("3 is not 0");
    foca::Config {
        probe_period: timings.probe_period,
        probe_rtt: timings.probe_rtt,
        num_indirect_probes: three,
        max_transmissions: NonZeroU8::new(transmissions_max()).expect("neither is 0"),
        suspect_to_down_after: timings.suspicion,
        remove_down_after: Some(DEAD_KEPT),
        max_packet_size: NonZeroUsize::new(SWIM_BYTES_MAX).expect("1176 is not 0"),
        notify_down_members: true,
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        periodic_gossip: Some(foca::PeriodicParams {
            frequency: timings.broadcast_period,
            num_members: three,
        }),
    }
}

/// How often a node passes on each broadcast. foca's formula gives 8 at 100 nodes and 2 at 4, which
/// is too few for a lossy network. With 8, one node in 3000 misses a broadcast by chance, and finds
/// the difference by comparing views.
fn transmissions_max() -> u8 {
    mutant!(BroadcastsOnlyOnce, return 1);
    8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_stall_what_was_set_before_it_is_put_off_and_what_was_set_since_is_not() {
        let second = |s: u64| Moment(s * 1_000_000_000);
        let half = Duration::from_millis(500);
        let mut effects = Effects::default();
        for at in [100, 102] {
            effects.advance(second(at));
            (&mut effects).submit_after(Timer::PeriodicGossip(0), half);
        }
        // The process stalls from 102 to 115. Packets that waited are handled first.
        effects.advance(second(115));
        (&mut effects).submit_after(Timer::PeriodicGossip(1), half);
        effects.postpone(Duration::from_secs(13));
        let due: Vec<Moment> = effects.timers.iter().rev().map(|(key, _)| key.due).collect();
        let put_off = [second(113) + half, second(115) + half, second(115) + half];
        assert_eq!(due, put_off);
        // The next stall is noticed at a wake-up.
        effects.advance(second(130));
        effects.postpone(Duration::from_secs(14));
        assert!(effects.timers.iter().all(|(key, _)| key.due >= second(127)));
    }
}
