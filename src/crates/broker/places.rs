//! The ranges of the logs that a channel still needs.

use std::collections::BTreeMap;

use grapevine_storage::{LogId, Position};

/// Bytes of the log per entry of [`Places`]: few entries, and small beside a segment.
const STRETCH_BYTES: u64 = 64 * 1024;

/// Counts the messages that a channel holds, by ranges of each part.
///
/// This gives the first position needed without a look at each message.
#[derive(Debug, Default)]
pub(crate) struct Places(BTreeMap<(LogId, u64), Stretch>);

#[derive(Debug)]
struct Stretch {
    messages: u64,
    /// The lowest position added since the range was last empty.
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

    /// The first position needed, or one less than `STRETCH_BYTES` before it.
    pub(crate) fn floor(&self, log_id: LogId) -> Option<Position> {
        self.of(log_id).next().map(|stretch| stretch.first)
    }

    /// The number of messages held in a part.
    pub(crate) fn len(&self, log_id: LogId) -> u64 {
        self.of(log_id).map(|stretch| stretch.messages).sum()
    }

    fn of(&self, log_id: LogId) -> impl Iterator<Item = &Stretch> {
        self.0.range((log_id, 0)..=(log_id, u64::MAX)).map(|(_, stretch)| stretch)
    }

    /// Bounds for the number of messages held from `first` to `end`: at least, and at most.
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
