//! The messages of a channel that are ready again.

use std::collections::VecDeque;

use crate::in_flight::PendingMessage;

/// Two queues, of which one has the suspects. Each message has a number to find it by.
#[derive(Debug)]
pub(super) struct Requeued {
    ordinary: Numbered,
    suspects: Numbered,
}

impl Default for Requeued {
    fn default() -> Self {
        // The numbers of the two never meet, although those of `ordinary` grow in both directions.
        Self {
            ordinary: Numbered { messages: VecDeque::new(), first: u64::MAX / 2 },
            suspects: Numbered { messages: VecDeque::new(), first: 0 },
        }
    }
}

impl Requeued {
    /// Puts a message at the end of its queue. Returns its number.
    pub(super) fn push(&mut self, pending: PendingMessage) -> u64 {
        let queue = if pending.is_suspect { &mut self.suspects } else { &mut self.ordinary };
        queue.messages.push_back(pending);
        queue.first + queue.messages.len() as u64 - 1
    }

    /// The message that is delivered next.
    pub(super) fn first(&self) -> Option<&PendingMessage> {
        self.ordinary.messages.front()
    }

    /// Takes that message out.
    pub(super) fn pop(&mut self) -> Option<PendingMessage> {
        self.ordinary.pop()
    }

    pub(super) fn first_suspect(&self) -> Option<&PendingMessage> {
        self.suspects.messages.front()
    }

    /// Makes the first suspect the message that is delivered next. Returns its new number.
    pub(super) fn advance_suspect(&mut self) -> Option<u64> {
        self.ordinary.messages.push_front(self.suspects.pop()?);
        self.ordinary.first -= 1;
        Some(self.ordinary.first)
    }

    /// The message with this number, if it is still there.
    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut PendingMessage> {
        self.ordinary.get_mut(number).or(self.suspects.get_mut(number))
    }

    /// All messages with their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &PendingMessage)> {
        [&self.suspects, &self.ordinary].into_iter().flat_map(|it| (it.first..).zip(&it.messages))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PendingMessage> {
        self.suspects.messages.iter_mut().chain(&mut self.ordinary.messages)
    }

    pub(super) fn len(&self) -> usize {
        self.ordinary.messages.len() + self.suspects_len()
    }

    pub(super) fn suspects_len(&self) -> usize {
        self.suspects.messages.len()
    }

    /// Takes all messages out.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = PendingMessage> + use<> {
        self.suspects.take_all().into_iter().chain(self.ordinary.take_all())
    }
}

/// First in, first out.
#[derive(Debug)]
struct Numbered {
    messages: VecDeque<PendingMessage>,
    /// The number of the first message.
    first: u64,
}

impl Numbered {
    fn pop(&mut self) -> Option<PendingMessage> {
        let pending = self.messages.pop_front()?;
        self.first += 1;
        Some(pending)
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut PendingMessage> {
        let index = number.checked_sub(self.first)?;
        self.messages.get_mut(usize::try_from(index).ok()?)
    }

    fn take_all(&mut self) -> VecDeque<PendingMessage> {
        self.first += self.messages.len() as u64;
        std::mem::take(&mut self.messages)
    }
}
