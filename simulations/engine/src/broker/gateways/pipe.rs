//! One direction of a TCP connection. Times are in ns of the run.

use std::collections::VecDeque;

/// What is under way, in order.
#[derive(Debug)]
pub(crate) struct Pipe<T> {
    /// Each with the time of its arrival.
    items: VecDeque<(u64, T)>,
    sent_at: u64,
    stalled_since: Option<u64>,
}

impl<T> Pipe<T> {
    pub(super) const fn new() -> Self {
        Self { items: VecDeque::new(), sent_at: 0, stalled_since: None }
    }

    /// Returns whether the pipe was empty, so that the caller must schedule the arrival.
    pub(crate) fn send(&mut self, item: T, now: u64, delay: u64) -> bool {
        let last = self.items.back().map(|(at, _)| *at);
        let at = match last {
            // What is written at once arrives at once.
            Some(at) if self.sent_at == now => at,
            Some(at) => at.max(now + delay),
            None => now + delay,
        };
        self.sent_at = now;
        self.items.push_back((at, item));
        last.is_none()
    }

    /// When the next item arrives, if the network lets it.
    pub(crate) fn next_arrival(&self) -> Option<u64> {
        self.items.front().map(|(at, _)| *at)
    }

    /// Notes that the network lets nothing through. Returns for how long that has been so.
    pub(crate) fn stall(&mut self, now: u64) -> u64 {
        now - *self.stalled_since.get_or_insert(now)
    }

    /// Takes out what has arrived.
    pub(crate) fn receive(&mut self, now: u64) -> Vec<T> {
        self.stalled_since = None;
        let count = self.items.partition_point(|(at, _)| *at <= now);
        self.items.drain(..count).map(|(_, item)| item).collect()
    }

    /// Drops what is under way, because the sender's machine has lost its power.
    pub(crate) fn clear(&mut self) {
        self.items.clear();
    }
}
