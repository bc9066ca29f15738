//! The messages of a channel that are ready again.

use std::collections::VecDeque;

use crate::in_flight::PendingMessage;

/// Three queues of messages. Each message has a number to find it by.
#[derive(Debug)]
pub(super) struct Requeued {
    /// Those without an attempt left. They come first, so that they become dead letters at once.
    exhausted: Numbered,
    ordinary: Numbered,
    /// Those that are delivered alone.
    suspects: Numbered,
    attempts_max: Option<u16>,
}

impl Default for Requeued {
    fn default() -> Self {
        // The numbers never meet, although those of `ordinary` grow in both directions.
        Self {
            suspects: Numbered::starting_at(0),
            exhausted: Numbered::starting_at(u64::MAX / 4),
            ordinary: Numbered::starting_at(u64::MAX / 2),
            attempts_max: None,
        }
    }
}

impl Requeued {
    /// Sets the channel's `max_attempts`, for the messages that come from now on.
    pub(super) const fn set_attempts_max(&mut self, attempts_max: Option<u16>) {
        self.attempts_max = attempts_max;
    }

    /// Puts a message at the end of its queue. Returns its number.
    pub(super) fn push(&mut self, pending: PendingMessage) -> u64 {
        if self.attempts_max.is_some_and(|max| pending.attempts() >= max) {
            self.exhausted.push(pending)
        } else if pending.is_suspect() {
            self.suspects.push(pending)
        } else {
            self.ordinary.push(pending)
        }
    }

    /// The message that is delivered or set aside next.
    pub(super) fn first(&self) -> Option<&PendingMessage> {
        self.exhausted.first().or_else(|| self.ordinary.first())
    }

    /// Takes that message out.
    pub(super) fn pop(&mut self) -> Option<PendingMessage> {
        self.exhausted.pop().or_else(|| self.ordinary.pop())
    }

    pub(super) fn first_suspect(&self) -> Option<&PendingMessage> {
        self.suspects.first()
    }

    /// Makes the first suspect the message that is delivered next. Returns its new number.
    pub(super) fn advance_suspect(&mut self) -> Option<u64> {
        // It would wait behind that message, where any consumer could get it.
        if self.exhausted.len > 0 {
            return None;
        }
        Some(self.ordinary.push_front(self.suspects.pop()?))
    }

    /// The message with this number, if it is still there.
    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut PendingMessage> {
        self.queues_mut().into_iter().find_map(|queue| queue.place_of(number)?.as_mut())
    }

    /// Takes out the message with this number. The others keep theirs.
    pub(super) fn take(&mut self, number: u64) -> Option<PendingMessage> {
        self.queues_mut().into_iter().find_map(|queue| queue.take(number))
    }

    /// All messages with their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &PendingMessage)> {
        [&self.suspects, &self.exhausted, &self.ordinary].into_iter().flat_map(Numbered::iter)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PendingMessage> {
        self.queues_mut().into_iter().flat_map(|queue| queue.places.iter_mut().flatten())
    }

    pub(super) const fn len(&self) -> usize {
        self.exhausted.len + self.ordinary.len + self.suspects.len
    }

    pub(super) const fn suspects_len(&self) -> usize {
        self.suspects.len
    }

    /// Takes all messages out.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = PendingMessage> + use<> {
        self.queues_mut().map(Numbered::take_all).into_iter().flatten().flatten()
    }

    const fn queues_mut(&mut self) -> [&mut Numbered; 3] {
        [&mut self.suspects, &mut self.exhausted, &mut self.ordinary]
    }
}

/// First in, first out.
#[derive(Debug)]
struct Numbered {
    /// A message that was taken out of the middle leaves its place empty. The first one never is.
    places: VecDeque<Option<PendingMessage>>,
    /// The number of the first place.
    first: u64,
    /// The number of messages.
    len: usize,
}

impl Numbered {
    const fn starting_at(first: u64) -> Self {
        Self { places: VecDeque::new(), first, len: 0 }
    }

    fn push(&mut self, pending: PendingMessage) -> u64 {
        self.places.push_back(Some(pending));
        self.len += 1;
        self.first + self.places.len() as u64 - 1
    }

    fn push_front(&mut self, pending: PendingMessage) -> u64 {
        self.places.push_front(Some(pending));
        self.len += 1;
        self.first -= 1;
        self.first
    }

    fn first(&self) -> Option<&PendingMessage> {
        self.places.front()?.as_ref()
    }

    fn pop(&mut self) -> Option<PendingMessage> {
        self.take(self.first)
    }

    fn take(&mut self, number: u64) -> Option<PendingMessage> {
        let pending = self.place_of(number)?.take()?;
        self.len -= 1;
        while self.places.pop_front_if(|place| place.is_none()).is_some() {
            self.first += 1;
        }
        Some(pending)
    }

    fn place_of(&mut self, number: u64) -> Option<&mut Option<PendingMessage>> {
        let index = number.checked_sub(self.first)?;
        self.places.get_mut(usize::try_from(index).ok()?)
    }

    fn iter(&self) -> impl Iterator<Item = (u64, &PendingMessage)> {
        let numbered = (self.first..).zip(&self.places);
        numbered.filter_map(|(number, place)| Some((number, place.as_ref()?)))
    }

    fn take_all(&mut self) -> VecDeque<Option<PendingMessage>> {
        self.first += self.places.len() as u64;
        self.len = 0;
        std::mem::take(&mut self.places)
    }
}
