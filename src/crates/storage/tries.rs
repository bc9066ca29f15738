//! Earlier deliveries of messages, for a node that takes over from another one.

use std::collections::BTreeMap;

/// Most messages of a channel in one part whose tries other nodes get. The other messages lose
/// their attempts or delay in a takeover.
pub const TRIES_MAX: usize = 100_000;

/// Smallest difference of two due times, in nanoseconds, that makes one of them later. A node
/// computes them from two clocks each time, so they vary slightly.
const DUE_TOLERANCE: i64 = 1_000_000_000;

/// Earlier deliveries of an unfinished message.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Try {
    /// Number of deliveries.
    pub attempts: u16,
    /// When the message may be delivered again, in nanoseconds since 1970; 0: no delay.
    pub due: i64,
}

/// Tries by the number of the record.
pub type Tries = BTreeMap<u64, Try>;

impl Try {
    /// Whether this try is newer than `other`.
    pub fn is_after(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| {
            let is_longer = self.due > other.due.saturating_add(DUE_TOLERANCE);
            self.attempts > other.attempts || self.attempts == other.attempts && is_longer
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_try_is_one_more_delivery_or_a_longer_delay() {
        let a_try = |attempts, due| Try { attempts, due };
        let known = a_try(2, 10 * DUE_TOLERANCE);
        assert!(known.is_after(None));
        assert!(a_try(3, 0).is_after(Some(&known)));
        assert!(a_try(2, 12 * DUE_TOLERANCE).is_after(Some(&known)));
        for old in [known, a_try(1, 20 * DUE_TOLERANCE), a_try(2, 10 * DUE_TOLERANCE + 9)] {
            assert!(!old.is_after(Some(&known)), "{old:?}");
        }
    }
}
