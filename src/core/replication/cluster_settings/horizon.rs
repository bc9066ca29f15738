//! Drops the entries that no node can need any more, so that the table does not grow with each
//! queue that has ever existed.
//!
//! An entry that ends something, such as a deletion, is there only for the nodes that have missed
//! it. Once all expected nodes have it, and it is old, any node may move the *horizon* past it. The
//! horizon only grows and travels with the table, so all nodes drop the same entries. A node never
//! takes such an entry from before its horizon again, because it would apply it a second time.

use super::{Aspect, ClusterSettings, Entry, Queue, Subject, Value};

impl ClusterSettings {
    /// The time, in Unix milliseconds, before which entries that end something are dropped.
    pub const fn horizon(&self) -> u64 {
        self.horizon
    }

    /// The lowest horizon that drops all such entries from before `time`; `None` if there are none.
    /// It follows the entries and not `time`, so a clock that is far ahead cannot put it into the
    /// future.
    pub fn horizon_for(&self, time: u64) -> Option<u64> {
        let old =
            self.iter().filter(|(subject, entry)| entry.at() < time && is_ending(subject, entry));
        old.map(|(_, entry)| entry.at() + 1).max()
    }

    /// Moves the horizon, and drops what is behind it. Returns `false` if it was as far already.
    pub(crate) fn raise_horizon(&mut self, horizon: u64) -> bool {
        if horizon <= self.horizon {
            return false;
        }
        self.horizon = horizon;
        let mut dropped = Vec::new();
        for (subject, entry) in self.iter() {
            if let Subject::Queue(queue, aspect) = subject
                && self.is_behind_horizon(subject, entry)
            {
                dropped.push(subject.clone());
                dropped.extend(self.ended_by(queue, *aspect, entry));
            }
        }
        for subject in &dropped {
            self.remove(subject);
        }
        true
    }

    /// Leaves out of another node's entries those that this node has dropped.
    pub fn without_dropped(&self, mut entries: Vec<(Subject, Entry)>) -> Vec<(Subject, Entry)> {
        if !entries.iter().any(|(subject, entry)| self.is_behind_horizon(subject, entry)) {
            return entries;
        }
        // What these have ended goes with them, or it would be in force again.
        let mut theirs = Self::default();
        for (subject, entry) in &entries {
            theirs.merge(subject, entry);
        }
        theirs.raise_horizon(self.horizon);
        entries.retain(|(subject, _)| theirs.get(subject).is_some());
        entries
    }

    pub(super) const fn is_behind_horizon(&self, subject: &Subject, entry: &Entry) -> bool {
        entry.at() < self.horizon && is_ending(subject, entry)
    }

    /// The older entries that have no effect as long as `ending` is in the table.
    fn ended_by(&self, queue: &Queue, aspect: Aspect, ending: &Entry) -> Vec<Subject> {
        let is_ended = |of: &Queue, other: Aspect, entry: &Entry| match aspect {
            // A topic that is in use again may have kept its factor.
            Aspect::Deletion => other != Aspect::Factor || self.is_deleted(queue),
            Aspect::NodeDeletion => other == Aspect::NodePause || *entry.value() == Value::Released,
            Aspect::Pause => other == Aspect::NodePause && of == queue,
            _ => false,
        };
        let older = self.within(queue).filter(|(.., entry)| entry.at() <= ending.at());
        older
            .filter(|(of, other, entry)| is_ended(of, *other, entry))
            .map(|(of, other, _)| of.subject(other))
            .collect()
    }
}

/// Whether an entry means nothing to a node that has applied it, and has dropped what it ended.
const fn is_ending(subject: &Subject, entry: &Entry) -> bool {
    match (subject, entry.value()) {
        (Subject::Policies, _) | (_, Value::Paused | Value::Created | Value::Factor(1..)) => false,
        // A release has the time of the request that it amends, however much later it is made. So
        // its age says nothing, and it goes only with the deletion of its queue.
        (_, Value::Released) => false,
        (Subject::Queue(..), _) => true,
    }
}
