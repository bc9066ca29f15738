//! What a search looks for, and what it has found.

use std::collections::BTreeSet;
use std::fmt;

use super::{MessageState, PeekLimits, Seen};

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

#[derive(Debug)]
pub(super) struct Matches {
    filter: SearchFilter,
    by_state: [Vec<Seen>; 3],
    /// The channels of a topic have the same messages, and each is shown once.
    ids: BTreeSet<u64>,
    offered: u64,
}

impl Matches {
    pub(super) fn new(filter: SearchFilter) -> Self {
        Self { filter, by_state: Default::default(), ids: BTreeSet::new(), offered: 0 }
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
    }

    pub(super) const fn depend_on_bodies(&self) -> bool {
        self.filter.body.is_some()
    }

    /// Whether any messages will do, and some are found.
    pub(super) fn are_a_sample(&self) -> bool {
        let SearchFilter { state, id, body, .. } = &self.filter;
        state.is_none() && id.is_none() && body.is_none() && !self.ids.is_empty()
    }

    /// Keeps a message if it is wanted. Returns whether it is.
    pub(super) fn offer(&mut self, state: MessageState, seen: Seen, body: &[u8]) -> bool {
        self.offered += 1;
        let is_wanted =
            self.may_want(state, seen.id) && self.filter.body.as_ref().is_none_or(|it| it(body));
        if is_wanted {
            self.ids.insert(seen.id);
            self.by_state[state as usize].push(seen.with_body(body, self.filter.limits));
        }
        is_wanted
    }
}
