//! What a search looks for, and what it has found.

use std::collections::BTreeSet;
use std::fmt;

use grapevine_storage::Position;

use super::{JobFilter, MessageState, PeekLimits, Seen};
use crate::id_index::WantedId;
use crate::pending_messages::Slot;
use crate::topic_log::Location;

/// Selects messages by their bodies.
pub type BodyFilter = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The messages that a search looks for. `None` selects all.
pub struct SearchFilter {
    /// Only messages in this state.
    pub state: Option<MessageState>,
    /// Only the message with this id.
    pub id: Option<u64>,
    /// Only messages with such a body.
    pub body: Option<BodyFilter>,
    /// The limits for each state.
    pub limits: PeekLimits,
}

impl fmt::Debug for SearchFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SearchFilter").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Where a channel had a message when the search noted it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place {
    Pending(Slot),
    /// The record after it begins at `next`.
    Unread {
        next: Position,
        is_deferred: bool,
    },
}

/// A message without its body.
#[derive(Debug)]
pub(super) struct Match {
    pub(super) state: MessageState,
    pub(super) seen: Seen,
    pub(super) location: Location,
    pub(super) place: Place,
}

#[derive(Debug)]
pub(super) struct Matches {
    filter: SearchFilter,
    by_state: [Vec<Seen>; 3],
    /// The channels of a topic have the same messages, and each is shown once.
    ids: BTreeSet<u64>,
    offered: u64,
    /// For a change of jobs: which ones, and those that it has yet to take.
    jobs: Option<(JobFilter, Vec<Match>)>,
}

impl Matches {
    pub(super) fn new(filter: SearchFilter) -> Self {
        Self { filter, by_state: Default::default(), ids: BTreeSet::new(), offered: 0, jobs: None }
    }

    /// Hands out all messages that `filter` selects, and keeps none.
    pub(super) fn select_jobs(&mut self, filter: JobFilter) {
        self.jobs = Some((filter, Vec::new()));
    }

    pub(super) fn take_jobs(&mut self) -> Vec<Match> {
        self.jobs.as_mut().map(|(_, found)| std::mem::take(found)).unwrap_or_default()
    }

    /// The ids that the search asks for, if an index can find them.
    pub(super) fn wanted_id(&self) -> Option<WantedId> {
        match &self.jobs {
            Some((filter, _)) => filter.wanted_id(),
            None => self.filter.id.map(|id| WantedId::Messages(vec![id])),
        }
    }

    /// Whether a record is wanted, as far as that is known without its state.
    pub(super) fn selects(&self, id: u64, body: &[u8], dedup_id: Option<u128>) -> bool {
        let allows =
            |filter: &JobFilter| filter.allows_id(id) && filter.allows_record(body, dedup_id);
        self.filter.id.is_none_or(|wanted| wanted == id)
            && self.filter.body.as_ref().is_none_or(|wants| wants(body))
            && self.jobs.as_ref().is_none_or(|(filter, _)| allows(filter))
    }

    /// Whether the records of pending messages must be read.
    pub(super) fn need_records(&self) -> bool {
        self.jobs.as_ref().is_none_or(|(filter, _)| filter.needs_records())
    }

    /// The number of messages that were looked at.
    pub(super) const fn offered(&self) -> u64 {
        self.offered
    }

    pub(super) fn in_state(&self, state: MessageState) -> &[Seen] {
        &self.by_state[state as usize]
    }

    /// How many more messages in this state are wanted.
    pub(super) fn missing(&self, state: MessageState) -> usize {
        let has_the_one = self.filter.id.is_some() && !self.ids.is_empty();
        if has_the_one || self.filter.state.is_some_and(|wanted| wanted != state) {
            return 0;
        }
        self.filter.limits.messages_max - self.in_state(state).len()
    }

    /// Whether a message is wanted, as far as that is known without its body.
    pub(super) fn may_want(&self, state: MessageState, id: u64) -> bool {
        self.filter.id.is_none_or(|wanted| wanted == id)
            && self.missing(state) > 0
            && !self.ids.contains(&id)
            && self.jobs.as_ref().is_none_or(|(filter, _)| filter.allows_id(id))
    }

    pub(super) const fn may_need_all(&self) -> bool {
        self.filter.body.is_some() || self.jobs.is_some()
    }

    /// Whether any messages will do, and some are found.
    pub(super) fn are_a_sample(&self) -> bool {
        let SearchFilter { state, id, body, .. } = &self.filter;
        state.is_none() && id.is_none() && body.is_none() && !self.ids.is_empty()
    }

    /// Keeps a message if it is wanted. Returns whether it is.
    pub(super) fn offer(&mut self, found: Match, body: &[u8], dedup_id: Option<u128>) -> bool {
        self.offered += 1;
        let is_wanted = self.may_want(found.state, found.seen.id)
            && self.selects(found.seen.id, body, dedup_id);
        if !is_wanted {
            return false;
        }
        if let Some((_, jobs)) = &mut self.jobs {
            jobs.push(found);
        } else {
            self.ids.insert(found.seen.id);
            let seen = found.seen.with_body(body, self.filter.limits);
            self.by_state[found.state as usize].push(seen);
        }
        true
    }
}
