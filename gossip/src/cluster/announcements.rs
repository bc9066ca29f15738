//! Finds out the `forget_after` of each member, and which members died before this node joined.
//!
//! Release 0.6.0 relays node states, and could not decode a new field in them. So a node asks for
//! what it lacks, and only members whose record has [`ANNOUNCEMENTS_VERSION`]. Any such member
//! answers for the others too. Nothing is sent while nothing is missing.

use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt;

use super::Cluster;
use crate::NodeId;
use crate::envelope::ANNOUNCEMENTS_VERSION;
use crate::identity::Identity;
use crate::message::{ANNOUNCEMENTS_MAX, ASKED_MEMBERS_MAX, Announcement, ForgetAfter, Message};
use crate::node_state::ProducerId;
use crate::producer::ProducerRecord;

/// How often a node asks for the members that are down, since a datagram may be dropped.
const REQUESTS_FOR_DOWN: u32 = 3;

/// How often it asks for the time of a member that is down. If that has died young in a large
/// cluster, few know the answer, and their number doubles with each round.
const REQUESTS_FOR_TIME: u32 = 16;

/// Most requests for the times of members in one round.
const REQUESTS_PER_ROUND_MAX: usize = 16;

/// Most members that are down in one answer. They take 35 datagrams.
const DOWN_MEMBERS_MAX: usize = 512;

/// How often this node has asked for the members that are down, since it last had a reason.
#[derive(Debug, Default)]
pub(super) struct RequestsForDown {
    made: u32,
    /// How many members were down without a known `forget_after` at the last check.
    unknown: usize,
}

impl RequestsForDown {
    /// Asks again if another member is down without a known time. The broadcast of a death may
    /// reach a node long after its join, although it has never had that member.
    fn note_unknown(&mut self, unknown: usize) {
        if unknown > std::mem::replace(&mut self.unknown, unknown) {
            self.made = 0;
        }
    }
}

impl Cluster {
    /// Sets the time after which the others forget this node if it is down. Call this before the
    /// first input. Without it, each of them uses its own time.
    pub fn set_forget_after(&mut self, forget_after: Duration) {
        self.membership.absences_mut().set_own_forget_after(ForgetAfter::Set(forget_after));
    }

    /// The members that have been down for their `forget_after`, since the last call.
    pub fn take_forgotten(&mut self) -> Vec<Identity> {
        self.membership.absences_mut().take_forgotten()
    }

    /// The members that have died, and whose addresses new nodes have taken since the last call.
    pub fn take_replaced(&mut self) -> Vec<NodeId> {
        self.membership.absences_mut().take_replaced()
    }

    /// Notes that a member is dead, because a new node has its address for clients.
    pub fn note_replaced(&mut self, node: NodeId) {
        self.membership.absences_mut().note_replaced(node);
    }

    /// Notes that a member is down. If it died before it could answer, others may know its time.
    pub(super) fn ask_about_down_member(&mut self, member: &Identity) {
        if !self.membership.absences().has_announced(member) {
            self.requests_for_down.made = 0;
        }
    }

    /// The record of this process of a member, if it has arrived.
    pub(super) fn record_of(&self, member: &Identity) -> Option<&ProducerRecord> {
        let node_state = self.catalogue.node_state(member.node)?;
        node_state
            .record(ProducerId::NSQD)
            .filter(|_| node_state.epoch == member.epoch)
            .map(|it| &**it)
    }

    /// Whether a member may understand the messages that 0.6.0 lacks. That release only counts them
    /// as malformed.
    pub(super) fn may_be_of_this_release(&self, member: &Identity) -> bool {
        self.record_of(member).is_none_or(ProducerRecord::is_current_release)
    }

    fn takes_announcements(&self, member: &Identity) -> bool {
        self.record_of(member).is_some_and(|record| record.wire >= ANNOUNCEMENTS_VERSION)
    }

    /// Asks one member for what is missing. Runs once a second.
    pub(super) fn ask_for_announcements(&mut self, now: Moment) {
        let absences = self.membership.absences();
        let active = self.membership.active().values();
        let missing = active.filter(|it| !absences.has_announced(it));
        let missing = Vec::from_iter(missing.filter(|it| self.takes_announcements(it)).copied());
        let unknown = Vec::from_iter(absences.awaited().filter(|it| !absences.has_announced(it)));
        self.requests_for_down.note_unknown(unknown.len());
        let mut with_down = self.requests_for_down.made < REQUESTS_FOR_DOWN;
        // The other members may not have noticed these deaths yet.
        let down = unknown.iter().filter(|_| self.requests_for_down.made < REQUESTS_FOR_TIME);
        let members = Vec::from_iter(down.chain(&missing).map(|it| it.node));
        let pretends_older = self.producers.wire < ANNOUNCEMENTS_VERSION;
        if members.is_empty() && !with_down || pretends_older {
            return;
        }

        // A new member is the only one that knows its time. But it may be out of this node's reach,
        // and only earlier members know who is down. So another member is asked as well.
        if let Some(owner) = self.any_of(&missing) {
            let members = vec![owner.node];
            self.send_to_member(
                now,
                owner,
                Message::AskAnnouncements { members, with_down: false },
            );
        }
        let all = self.membership.active().values().filter(|it| self.takes_announcements(it));
        let Some(other) = self.any_of(&Vec::from_iter(all.copied())) else { return };
        self.requests_for_down.made = self.requests_for_down.made.saturating_add(1);
        let requests = members.len().div_ceil(ASKED_MEMBERS_MAX).clamp(1, REQUESTS_PER_ROUND_MAX);
        let mut batches = members.chunks(ASKED_MEMBERS_MAX);
        for _ in 0..requests {
            let members = batches.next().unwrap_or_default().to_vec();
            let with_down = std::mem::take(&mut with_down);
            self.send_to_member(now, other, Message::AskAnnouncements { members, with_down });
        }
    }

    pub(super) fn any_of(&mut self, members: &[Identity]) -> Option<Identity> {
        (!members.is_empty()).then(|| members[self.rng.random_range(0..members.len())])
    }

    pub(super) fn answer_with_announcements(
        &mut self,
        now: Moment,
        peer: Identity,
        members: &[NodeId],
        with_down: bool,
    ) {
        let absences = self.membership.absences();
        let active = self.membership.active();
        let asked = members.iter().filter_map(|node| {
            let member = active.get(node).copied().or(absences.last_process(*node));
            member.filter(|it| absences.has_announced(it))
        });
        let down = absences.awaited().filter(|_| with_down).take(DOWN_MEMBERS_MAX);
        let mut answer = Vec::from_iter(asked.chain(down).map(|it| absences.announcement(now, it)));
        if members.contains(&self.boot.node) {
            let forget_after = absences.own_forget_after();
            answer.push(Announcement {
                member: self.membership.me(),
                forget_after,
                down_for: None,
            });
        }
        for some in answer.chunks(ANNOUNCEMENTS_MAX) {
            self.send_to_member(now, peer, Message::Announcements(some.to_vec()));
        }

        if with_down && self.may_be_of_this_release(&peer) {
            let silent = self.latest_silent_members(now);
            if !silent.is_empty() {
                self.send_to_member(now, peer, Message::SilentMembers(silent));
            }
        }
    }

    /// Sends a datagram, and the same by stream if datagrams do not get through.
    pub(super) fn send_to_member(&mut self, now: Moment, member: Identity, message: Message) {
        if self.membership.paths().lacks_udp_to(member.node) {
            self.send_by_stream(now, member, message.clone());
        }
        self.send(member.addr, message);
    }
}
