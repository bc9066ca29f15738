//! Counts the messages that nodes acknowledged and the consumer received.

use std::collections::{BTreeMap, BTreeSet};

/// Number of messages that only the killed node has, until it restarts.
pub(super) const BATCH_LEN: u64 = 500;

/// Counts of one demo. Messages are numbered from 0.
#[derive(Debug, Default)]
pub(super) struct Tally {
    next: u64,
    pub(super) acknowledged: BTreeSet<u64>,
    pub(super) consumed: BTreeSet<u64>,
    /// Number of duplicates that the consumer received.
    pub(super) repeated_count: u64,
    /// Acknowledged since the last row, by node.
    pub(super) row: BTreeMap<usize, u64>,
}

impl Tally {
    /// The number of the next message to publish.
    pub(super) fn next(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Records that `node` acknowledged `messages`.
    pub(super) fn acknowledge(&mut self, node: usize, messages: &[u64]) {
        self.acknowledged.extend(messages);
        *self.row.entry(node).or_default() += messages.len() as u64;
    }

    /// Records that the consumer received `message`.
    pub(super) fn consume(&mut self, message: u64) {
        if !self.consumed.insert(message) {
            self.repeated_count += 1;
        }
    }

    /// Messages acknowledged and not consumed.
    pub(super) fn missing(&self) -> usize {
        self.acknowledged.difference(&self.consumed).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_is_what_was_acknowledged_and_not_consumed() {
        let mut tally = Tally::default();
        let first = tally.next();
        let second = tally.next();
        tally.acknowledge(0, &[first, second]);
        tally.consume(first);
        tally.consume(first);
        tally.consume(99);

        assert_eq!(tally.missing(), 1);
        assert_eq!(tally.repeated_count, 1);
        assert_eq!(tally.row, BTreeMap::from([(0, 2)]));
    }
}
