//! The positions in the logs that a channel still needs for its pending messages.

use std::collections::BTreeMap;

use grapevine_storage::{LogId, Position};

/// The bytes of a log that one bucket covers: enough to need few buckets, but much less than a
/// segment.
const STRETCH_BYTES: u64 = 64 * 1024;

/// Counts a channel's pending messages in buckets, each of which covers a range of one log.
///
/// This gives the first position that is still needed without visiting each message.
#[derive(Debug, Default)]
pub(crate) struct Places(BTreeMap<(LogId, u64), Stretch>);

#[derive(Debug)]
struct Stretch {
    messages: u64,
    /// The lowest position that was added since the bucket was last empty.
    first: Position,
}

impl Places {
    /// Counts a message at `place`.
    pub(crate) fn add(&mut self, log_id: LogId, place: Position) {
        let empty = Stretch { messages: 0, first: place };
        let stretch = self.0.entry((log_id, place.offset / STRETCH_BYTES)).or_insert(empty);
        stretch.messages += 1;
        stretch.first = stretch.first.min(place);
    }

    /// Stops counting a message at `place`.
    pub(crate) fn remove(&mut self, log_id: LogId, place: Position) {
        let number = (log_id, place.offset / STRETCH_BYTES);
        let Some(stretch) = self.0.get_mut(&number) else { return };
        stretch.messages -= 1;
        if stretch.messages == 0 {
            self.0.remove(&number);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The first position that is needed, or a position less than `BUCKET_BYTES` before it.
    pub(crate) fn floor(&self, log_id: LogId) -> Option<Position> {
        self.of(log_id).next().map(|stretch| stretch.first)
    }

    /// The number of pending messages in a log.
    pub(crate) fn len(&self, log_id: LogId) -> u64 {
        self.of(log_id).map(|stretch| stretch.messages).sum()
    }

    fn of(&self, log_id: LogId) -> impl Iterator<Item = &Stretch> {
        self.0.range((log_id, 0)..=(log_id, u64::MAX)).map(|(_, stretch)| stretch)
    }

    /// A lower and an upper bound for the number of pending messages from `first` to `end`.
    pub(crate) fn count(&self, log_id: LogId, first: Position, end: Position) -> (u64, u64) {
        let from = first.offset / STRETCH_BYTES;
        let to = end.offset / STRETCH_BYTES;
        let mut least = 0;
        let mut most = 0;
        for (&(_, number), stretch) in self.0.range((log_id, from)..=(log_id, to)) {
            most += stretch.messages;
            if from < number && number < to {
                least += stretch.messages;
            }
        }
        (least, most)
    }
}
