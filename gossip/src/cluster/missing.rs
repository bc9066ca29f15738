//! The members that this process has never heard, although they were there a short while ago.
//!
//! A node that starts in a network partition sees no member go down. It must still hold its
//! finished messages, because a channel may be made on the other side. So it remembers the members
//! of its last run, and a node that joins gets the silent ones from the others.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::Cluster;
use crate::NodeId;
use crate::identity::Identity;
use crate::message::{SILENT_MEMBERS_MAX, SilentMember};

/// For how long a silent member matters. No node holds finished messages for longer.
const SILENCE_MAX: Duration = Duration::from_secs(15 * 60);

/// Most missing members. One is enough for a hold.
const MISSING_MAX: usize = 256;

/// The missing members, each with the moment at which this node has noted its silence.
#[derive(Debug, Default)]
pub(super) struct MissingMembers(BTreeMap<NodeId, (SilentMember, Moment)>);

impl MissingMembers {
    fn silent(&self, now: Moment) -> impl Iterator<Item = SilentMember> {
        self.0.values().map(move |(silent, noted_at)| SilentMember {
            member: silent.member,
            silent_for: silent.silent_for.saturating_add(now.since(*noted_at)),
        })
    }
}

impl Cluster {
    /// Takes the members that the last run has stored.
    pub fn restore_members(&mut self, now: Moment, members: &[Identity]) {
        let silent = |&member| SilentMember { member, silent_for: Duration::ZERO };
        self.note_missing(now, &Vec::from_iter(members.iter().map(silent)));
    }

    /// Takes members that are silent elsewhere, or were members before this process.
    pub(super) fn note_missing(&mut self, now: Moment, members: &[SilentMember]) {
        for silent in members {
            if self.missing.0.len() < MISSING_MAX && self.is_missing(&silent.member) {
                self.missing.0.entry(silent.member.node).or_insert((*silent, now));
            }
        }
    }

    /// Drops the members of which this node has heard by now, and those whose time is over.
    pub(super) fn review_missing(&mut self, now: Moment) {
        for silent in Vec::from_iter(self.missing.silent(now)) {
            if silent.silent_for >= SILENCE_MAX || !self.is_missing(&silent.member) {
                self.missing.0.remove(&silent.member.node);
            }
        }
    }

    fn is_missing(&self, member: &Identity) -> bool {
        let me = self.membership.me();
        let mut running = self.membership.active().values().chain([&me]);
        let has_left = self.membership.left().get(&member.node) >= Some(&member.epoch);
        !has_left
            && self.membership.absences().last_process(member.node).is_none()
            && !running.any(|it| it.node == member.node || it.addr == member.addr)
    }

    /// The members that may run without this node's knowledge, however long they have been silent.
    ///
    /// A member that has left, or whose port refuses connections, is not among them.
    pub(super) fn silent_members(&self, now: Moment) -> impl Iterator<Item = SilentMember> {
        let absent = self.membership.absences().down_times(now);
        let absent = absent.filter(|(member, _)| !self.crashed.contains(member));
        let absent = absent.map(|(member, silent_for)| SilentMember { member, silent_for });
        absent.chain(self.missing.silent(now))
    }

    /// The silent members that matter for longest, for another node or the next run.
    pub(super) fn latest_silent_members(&self, now: Moment) -> Vec<SilentMember> {
        let recent = self.silent_members(now).filter(|it| it.silent_for < SILENCE_MAX);
        let mut recent = Vec::from_iter(recent);
        recent.sort_by_key(|it| it.silent_for);
        recent.truncate(SILENT_MEMBERS_MAX);
        recent
    }
}
