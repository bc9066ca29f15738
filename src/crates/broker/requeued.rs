//! The queue of ready messages that were requeued, timed out or deferred.

use std::collections::VecDeque;

use crate::in_flight::Held;

/// First in, first out. Each message has a number to find it by.
#[derive(Debug, Default)]
pub(crate) struct Requeued {
    messages: VecDeque<Held>,
    /// The number of the first message.
    first: u64,
}

impl Requeued {
    /// Puts a message at the end. Returns its number.
    pub(crate) fn push(&mut self, held: Held) -> u64 {
        self.messages.push_back(held);
        self.first + self.messages.len() as u64 - 1
    }

    /// Takes out the first message.
    pub(crate) fn pop(&mut self) -> Option<Held> {
        let held = self.messages.pop_front()?;
        self.first += 1;
        Some(held)
    }

    pub(crate) fn first(&self) -> Option<&Held> {
        self.messages.front()
    }

    /// The message with this number, if it is still there.
    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Held> {
        let index = number.checked_sub(self.first)?;
        self.messages.get_mut(usize::try_from(index).ok()?)
    }

    /// All messages with their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Held)> {
        (self.first..).zip(&self.messages)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Held> {
        self.messages.iter_mut()
    }

    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Removes all messages.
    pub(crate) fn clear(&mut self) {
        self.first += self.messages.len() as u64;
        self.messages = VecDeque::new();
    }
}
