//! The positions in the logs that a channel still needs for its pending messages.

use std::collections::BTreeMap;

use grapevine_storage::{LogId, Position};

/// The bytes of a log that one bucket covers: enough to need few buckets, but much less than a
/// segment.
const BUCKET_BYTES: u64 = 64 * 1024;

/// Counts a channel's pending messages in buckets, each of which covers a range of one log.
///
/// This gives the first position that is still needed without visiting each message.
#[derive(Debug, Default)]
pub(crate) struct PendingPositions(BTreeMap<(LogId, u64), Bucket>);

#[derive(Debug)]
struct Bucket {
    messages: u64,
    /// The lowest position that was added since the bucket was last empty.
    first: Position,
}

impl PendingPositions {
    /// Counts a message at `position`.
    pub(crate) fn add(&mut self, log_id: LogId, position: Position) {
        let empty = Bucket { messages: 0, first: position };
        let bucket = self.0.entry((log_id, position.offset / BUCKET_BYTES)).or_insert(empty);
        bucket.messages += 1;
        bucket.first = bucket.first.min(position);
    }

    /// Stops counting a message at `position`.
    pub(crate) fn remove(&mut self, log_id: LogId, position: Position) {
        let number = (log_id, position.offset / BUCKET_BYTES);
        let Some(bucket) = self.0.get_mut(&number) else { return };
        bucket.messages -= 1;
        if bucket.messages == 0 {
            self.0.remove(&number);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The first position that is needed, or a position less than `BUCKET_BYTES` before it.
    pub(crate) fn floor(&self, log_id: LogId) -> Option<Position> {
        self.of(log_id).next().map(|bucket| bucket.first)
    }

    /// Whether any pending message is at `position` or near it.
    pub(crate) fn may_have(&self, log_id: LogId, position: Position) -> bool {
        self.0.contains_key(&(log_id, position.offset / BUCKET_BYTES))
    }

    /// The number of pending messages in a log.
    pub(crate) fn len(&self, log_id: LogId) -> u64 {
        self.of(log_id).map(|bucket| bucket.messages).sum()
    }

    fn of(&self, log_id: LogId) -> impl Iterator<Item = &Bucket> {
        self.0.range((log_id, 0)..=(log_id, u64::MAX)).map(|(_, bucket)| bucket)
    }

    /// A lower and an upper bound for the number of pending messages from `first` to `end`.
    pub(crate) fn count(&self, log_id: LogId, first: Position, end: Position) -> (u64, u64) {
        let from = first.offset / BUCKET_BYTES;
        let to = end.offset / BUCKET_BYTES;
        let mut least = 0;
        let mut most = 0;
        for (&(_, number), bucket) in self.0.range((log_id, from)..=(log_id, to)) {
            most += bucket.messages;
            if from < number && number < to {
                least += bucket.messages;
            }
        }
        (least, most)
    }
}
