//! Requests for node states that have no answer yet.

use std::collections::BTreeMap;

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::message::Head;

/// The pulls in flight; at most one for each owner.
#[derive(Debug, Default)]
pub(super) struct Pulls(BTreeMap<NodeId, Pull>);

#[derive(Debug)]
struct Pull {
    /// The newest head that is known to exist.
    wanted: Head,
    tries: u32,
    retry_at: Moment,
}

impl Pulls {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The head that the pull of `owner` wants to reach.
    pub(super) fn wanted(&self, owner: NodeId) -> Option<Head> {
        self.0.get(&owner).map(|pull| pull.wanted)
    }

    pub(super) fn was_retried(&self, owner: NodeId) -> bool {
        self.0.get(&owner).is_some_and(|pull| pull.tries > 1)
    }

    /// Records a pull of what `head` reports. Returns whether a request must be sent.
    pub(super) fn begin(&mut self, head: Head, retry_at: Moment) -> bool {
        let Some(Pull { wanted, .. }) = self.0.get_mut(&head.owner) else {
            self.0.insert(head.owner, Pull { wanted: head, tries: 1, retry_at });
            return true;
        };
        if (wanted.epoch, wanted.ver) < (head.epoch, head.ver) {
            wanted.epoch = head.epoch;
            wanted.ver = head.ver;
        }
        let changes_to_stream = head.by_stream && !wanted.by_stream;
        wanted.by_stream |= head.by_stream;
        changes_to_stream
    }

    pub(super) fn remove(&mut self, owner: NodeId) {
        self.0.remove(&owner);
    }

    pub(super) fn retry_at(&mut self, owner: NodeId, at: Moment) {
        if let Some(pull) = self.0.get_mut(&owner) {
            pull.retry_at = at;
        }
    }

    pub(super) fn next_retry(&self) -> Option<Moment> {
        self.0.values().map(|pull| pull.retry_at).min()
    }

    /// The owners whose pulls are due to be repeated, in order.
    pub(super) fn overdue(&self, now: Moment) -> Vec<NodeId> {
        self.0.iter().filter(|(_, pull)| pull.retry_at <= now).map(|(&owner, _)| owner).collect()
    }

    /// Counts one more request of a pull, and returns their number.
    pub(super) fn count_try(&mut self, owner: NodeId) -> Option<u32> {
        let pull = self.0.get_mut(&owner)?;
        pull.tries += 1;
        Some(pull.tries)
    }
}
