//! For how long members have been down, and when they are forgotten.
//!
//! Each member announces its own `forget_after`. One that has been down for that long is no longer
//! listed. That is a decision of this node alone, and unlike a leave it bans nobody: the member may
//! only be beyond a network partition, so its address is still called.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use super::MEMBERS_MAX;
use crate::NodeId;
use crate::config::FORGET_AFTER;
use crate::identity::Identity;
use crate::message::{Announcement, ForgetAfter};

/// Most forgotten members whose addresses are still called, and for how long.
const FORGOTTEN_MAX: usize = 512;
const CALLED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

/// Most members that wait for [`Absences::take_forgotten`], and for [`Absences::take_replaced`].
const UNTAKEN_MAX: usize = 256;

/// How this node knows of an absence.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Source {
    /// The failure detector has the member as down.
    Detector,
    /// The failure detector had it, and has dropped it.
    EarlierDetector,
    /// The member died before this process has joined. It is neither listed nor called.
    OtherMember,
}

#[derive(Clone, Copy, Debug)]
struct Absence {
    identity: Identity,
    source: Source,
    noted_at: Moment,
    /// For how long the member had been down at that time.
    down_before: Duration,
    forgotten_at: Option<Moment>,
}

impl Absence {
    fn down_for(&self, now: Moment) -> Duration {
        self.down_before.saturating_add(now.since(self.noted_at))
    }
}

/// The members that are down and did not leave, and what all members have announced.
#[derive(Debug)]
pub struct Absences {
    /// This node's `forget_after`. It also holds for members that have announced none.
    own: ForgetAfter,
    /// The latest `forget_after` of each member, with the epoch that has announced it.
    announced: BTreeMap<NodeId, (u64, ForgetAfter)>,
    absent: BTreeMap<NodeId, Absence>,
    untaken: Vec<Identity>,
    replaced: Vec<NodeId>,
}

impl Default for Absences {
    fn default() -> Self {
        Self {
            own: ForgetAfter::Unset,
            announced: BTreeMap::new(),
            absent: BTreeMap::new(),
            untaken: Vec::new(),
            replaced: Vec::new(),
        }
    }
}

impl Absences {
    /// This node's `forget_after`.
    pub(crate) const fn own_forget_after(&self) -> ForgetAfter {
        self.own
    }

    pub(crate) const fn set_own_forget_after(&mut self, forget_after: ForgetAfter) {
        self.own = forget_after;
    }

    /// The time after which `node` is forgotten.
    pub fn forget_after(&self, node: NodeId) -> Duration {
        match (self.announced.get(&node), self.own) {
            (Some(&(_, ForgetAfter::Set(time))), _) | (_, ForgetAfter::Set(time)) => time,
            _ => FORGET_AFTER,
        }
    }

    /// Each member that has announced its `forget_after`, with its epoch and that time. Forgotten
    /// ones are left out.
    pub fn announced(&self) -> impl Iterator<Item = (NodeId, u64, Duration)> {
        let is_forgotten = |node| self.absent.get(node).is_some_and(|it| it.forgotten_at.is_some());
        let present = self.announced.iter().filter(move |(node, _)| !is_forgotten(*node));
        present.filter_map(|(node, (epoch, forget_after))| match forget_after {
            ForgetAfter::Set(time) => Some((*node, *epoch, *time)),
            ForgetAfter::Unknown | ForgetAfter::Unset => None,
        })
    }

    /// The members that are down and not forgotten, also those that died before this node joined.
    pub fn awaited(&self) -> impl Iterator<Item = Identity> {
        self.absent.values().filter(|it| it.forgotten_at.is_none()).map(|it| it.identity)
    }

    /// All members that are down, forgotten or not, each with the time for which it has been.
    pub(crate) fn down_times(&self, now: Moment) -> impl Iterator<Item = (Identity, Duration)> {
        self.absent.values().map(move |it| (it.identity, it.down_for(now)))
    }

    /// The members that have been down for their `forget_after`, and may be beyond a partition.
    pub(crate) fn forgotten(&self) -> impl Iterator<Item = Identity> {
        self.absent.values().filter(|it| it.forgotten_at.is_some()).map(|it| it.identity)
    }

    /// Whether this process of a member has been down for its `forget_after`.
    pub fn is_forgotten(&self, member: &Identity) -> bool {
        let absence = self.absent.get(&member.node);
        absence.is_some_and(|it| it.forgotten_at.is_some() && it.identity.epoch >= member.epoch)
    }

    /// The last process of `node`, if that is down. It may be forgotten.
    pub(crate) fn last_process(&self, node: NodeId) -> Option<Identity> {
        self.absent.get(&node).map(|it| it.identity)
    }

    /// The members that have been forgotten since the last call.
    pub(crate) fn take_forgotten(&mut self) -> Vec<Identity> {
        std::mem::take(&mut self.untaken)
    }

    /// The addresses of forgotten members, the one that was forgotten last at the front.
    pub(crate) fn addresses_to_call(&self) -> Vec<SocketAddr> {
        let seen = self.absent.values().filter(|it| it.source != Source::OtherMember);
        let forgotten = seen.filter_map(|it| Some((it.forgotten_at?, it.identity.addr)));
        let mut forgotten = Vec::from_iter(forgotten);
        forgotten.sort_unstable();
        forgotten.into_iter().rev().map(|(_, addr)| addr).collect()
    }

    /// Whether the `forget_after` of this process is known.
    pub(crate) fn has_announced(&self, member: &Identity) -> bool {
        self.announced.get(&member.node).is_some_and(|(epoch, _)| *epoch >= member.epoch)
    }

    /// What this node can tell another one about `member`.
    pub(crate) fn announcement(&self, now: Moment, member: Identity) -> Announcement {
        let announced = self.announced.get(&member.node).filter(|_| self.has_announced(&member));
        let forget_after = announced.map_or(ForgetAfter::Unknown, |(_, it)| *it);
        let down_for = self.absent.get(&member.node).map(|it| it.down_for(now));
        Announcement { member, forget_after, down_for }
    }

    pub(super) fn note_announced(&mut self, member: &Identity, forget_after: ForgetAfter) {
        if forget_after != ForgetAfter::Unknown && !self.has_announced(member) {
            self.announced.insert(member.node, (member.epoch, forget_after));
        }
    }

    /// Notes that the failure detector has `member` as down.
    pub(super) fn note_down(&mut self, now: Moment, member: Identity) {
        match self.absent.get_mut(&member.node) {
            Some(known) if known.identity.rank() > member.rank() => {}
            Some(known) if known.identity == member => known.source = Source::Detector,
            Some(_) | None => self.insert(now, member, Source::Detector, Duration::ZERO),
        }
    }

    /// Notes that another node has had `member` as down for some time. If this node has met the
    /// member, its own count holds, because the other one may have been cut off.
    pub(super) fn note_reported(&mut self, now: Moment, member: Identity, down_for: Duration) {
        let has_met = self.has_announced(&member);
        match self.absent.get_mut(&member.node) {
            None => self.insert(now, member, Source::OtherMember, down_for),
            // A late broadcast of the death has reached this node after its join.
            Some(known) if !has_met && known.identity.epoch == member.epoch => {
                known.down_before = down_for.max(known.down_for(now));
                known.noted_at = now;
            }
            Some(_) => {}
        }
    }

    fn insert(&mut self, now: Moment, identity: Identity, source: Source, down_before: Duration) {
        if self.absent.len() < MEMBERS_MAX || self.absent.contains_key(&identity.node) {
            let absence =
                Absence { identity, source, noted_at: now, down_before, forgotten_at: None };
            self.absent.insert(identity.node, absence);
        }
    }

    /// Notes that the failure detector has dropped `member`.
    pub(super) fn note_dropped(&mut self, member: &Identity) {
        if let Some(absence) = self.absent.get_mut(&member.node).filter(|it| it.identity == *member)
        {
            absence.source = Source::EarlierDetector;
        }
    }

    /// The members that are still listed as down, although the failure detector has dropped them.
    pub(super) fn dropped(&self) -> impl Iterator<Item = Identity> {
        let dropped = self.absent.values().filter(|it| it.source == Source::EarlierDetector);
        dropped.filter(|it| it.forgotten_at.is_none()).map(|it| it.identity)
    }

    /// Ends the absence of a member that runs, and of any other one that had its address.
    pub(super) fn note_up(&mut self, member: &Identity) {
        self.absent.remove(&member.node);
        let former = self.absent.extract_if(.., |_, it| it.identity.addr == member.addr);
        for (node, _) in Vec::from_iter(former) {
            self.note_replaced(node);
        }
    }

    /// Notes that a new node has the address of one that has not left.
    pub(crate) fn note_replaced(&mut self, node: NodeId) {
        if self.replaced.len() < UNTAKEN_MAX && !self.replaced.contains(&node) {
            self.replaced.push(node);
        }
    }

    /// Those nodes, since the last call.
    pub(crate) fn take_replaced(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.replaced)
    }

    /// Ends the absence of a node that has left in `epoch`.
    pub(super) fn note_left(&mut self, node: NodeId, epoch: u64) {
        if self.last_process(node).is_some_and(|member| member.epoch <= epoch) {
            self.absent.remove(&node);
        }
    }

    /// Forgets the members whose time is over, and keeps the tables within their limits.
    pub(super) fn expire(&mut self, now: Moment, active: &BTreeMap<NodeId, Identity>) {
        mutant!(NeverForgetsDeadMembers, return);
        for member in Vec::from_iter(self.awaited()) {
            let forget_after = self.forget_after(member.node);
            let Some(absence) = self.absent.get_mut(&member.node) else { continue };
            if absence.down_for(now) >= forget_after {
                absence.forgotten_at = Some(now);
                if self.untaken.len() < UNTAKEN_MAX {
                    self.untaken.push(member);
                }
            }
        }

        self.absent.retain(|_, it| it.forgotten_at.is_none_or(|at| now.since(at) < CALLED_FOR));
        if self.absent.len() > FORGOTTEN_MAX {
            let forgotten =
                self.absent.iter().filter_map(|(node, it)| Some((it.forgotten_at?, *node)));
            let mut forgotten = Vec::from_iter(forgotten);
            forgotten.sort_unstable();
            for (_, node) in forgotten.iter().rev().skip(FORGOTTEN_MAX) {
                self.absent.remove(node);
            }
        }

        // A joining node may still hear of a forgotten member's death, and asks for its time.
        self.announced
            .retain(|node, _| active.contains_key(node) || self.absent.contains_key(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn member(number: u16) -> Identity {
        let addr = SocketAddr::from(([10, 0, 0, 1], number));
        Identity { addr, node: NodeId(number.into()), epoch: 1, renew: 0 }
    }

    #[test]
    fn a_member_is_forgotten_once_after_its_own_time_or_else_after_that_of_this_node() {
        let mut absences = Absences::default();
        absences.set_own_forget_after(ForgetAfter::Set(5 * MINUTE));
        absences.note_announced(&member(1), ForgetAfter::Set(MINUTE));
        absences.note_announced(&member(2), ForgetAfter::Set(9 * MINUTE));
        absences.note_announced(&member(4), ForgetAfter::Unset);
        for number in 1..=4 {
            absences.note_down(Moment(0), member(number));
        }
        let mut forgotten = Vec::new();
        for minute in 0..12 {
            absences.expire(Moment(0) + minute * MINUTE, &BTreeMap::new());
            forgotten.extend(absences.take_forgotten().iter().map(|it| (it.node.0, minute)));
        }
        assert_eq!(forgotten, [(1, 1), (3, 5), (4, 5), (2, 9)]);
    }

    #[test]
    fn thousands_of_replaced_machines_do_not_fill_the_tables() {
        let mut absences = Absences::default();
        let mut now = Moment(0);
        for number in 1..=12_000 {
            absences.note_announced(&member(number), ForgetAfter::Set(MINUTE));
            absences.note_down(now, member(number));
            if number % 500 == 0 {
                now = now + MINUTE;
                absences.expire(now, &BTreeMap::new());
            }
        }
        assert_eq!((absences.awaited().count(), absences.announced().count()), (0, 0));
        let called = absences.addresses_to_call();
        assert_eq!((called.len(), called[0]), (FORGOTTEN_MAX, member(12_000).addr));
    }
}
