//! The size of a queue.

use grapevine_storage::Position;

use crate::{Overflow, Rules};

/// Messages that wait in a queue, and their bytes in the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Waiting {
    messages: u64,
    bytes: u64,
}

impl Waiting {
    pub(crate) const fn between(from: Position, to: Position, messages: u64) -> Self {
        Self { messages, bytes: to.offset.saturating_sub(from.offset) }
    }

    pub(crate) const fn of(messages: usize, bytes: usize) -> Self {
        Self { messages: messages as u64, bytes: bytes as u64 }
    }

    pub(crate) const fn one(bytes: u64) -> Self {
        Self { messages: 1, bytes }
    }

    pub(crate) const fn and(self, more: Self) -> Self {
        Self { messages: self.messages + more.messages, bytes: self.bytes + more.bytes }
    }

    pub(crate) const fn without(self, less: Self) -> Self {
        Self { messages: self.messages - less.messages, bytes: self.bytes - less.bytes }
    }

    pub(crate) const fn without_bytes(self, bytes: u64) -> Self {
        Self { messages: self.messages, bytes: self.bytes.saturating_sub(bytes) }
    }

    pub(crate) const fn messages(self) -> u64 {
        self.messages
    }

    pub(crate) const fn bytes(self) -> u64 {
        self.bytes
    }

    /// Whether a queue of this size refuses a publish of the size `new`.
    pub(crate) fn refuses(self, new: Self, rules: &Rules) -> bool {
        rules.rejects() && self.and(new).exceeds(rules)
    }

    /// Raises the limits of `rules` to what a queue of this size had before it got `new`.
    pub(crate) fn raise_limits(self, new: Self, rules: &Rules) -> Rules {
        let messages = self.messages.saturating_sub(new.messages);
        let bytes = self.bytes.saturating_sub(new.bytes);
        Rules {
            max_messages: rules.max_messages.map(|max| max.max(messages)),
            max_bytes: rules.max_bytes.map(|max| max.max(bytes)),
            ..*rules
        }
    }

    /// Whether a queue of this size must drop its oldest messages.
    pub(crate) fn overflows(self, rules: &Rules) -> bool {
        rules.overflow == Some(Overflow::DropOldest) && self.exceeds(rules)
    }

    fn exceeds(self, rules: &Rules) -> bool {
        rules.max_messages.is_some_and(|max| self.messages > max)
            || rules.max_bytes.is_some_and(|max| self.bytes > max)
    }
}
