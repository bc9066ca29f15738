//! The earlier deliveries of a message, with the version by which nodes merge them.

use std::collections::BTreeMap;

/// Earlier deliveries of an unfinished message. Of two, the greater is the newer.
///
/// The number of deliveries and the delay can also fall, so only the version tells that.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Attempt {
    /// The term of the primary that has made the last change.
    pub term: u32,
    /// Counts the changes of this message in that term. Without a version, this and the term are 0.
    pub change: u32,
    /// Number of deliveries.
    pub attempts: u16,
    /// When the message may be delivered again, in nanoseconds since 1970; 0: no delay.
    pub due: i64,
}

/// Earlier deliveries, by the seq of the record.
pub type PriorAttempts = BTreeMap<u64, Attempt>;

impl Attempt {
    /// An attempt without a version, as a channel, a journal or an old file has it.
    pub const fn new(attempts: u16, due: i64) -> Self {
        Self { term: 0, change: 0, attempts, due }
    }

    /// This attempt as the change that a primary makes to the `known` one, in its `term`.
    #[must_use]
    pub fn stamped(self, known: Option<Self>, term: u32) -> Self {
        match known {
            Some(known) if (known.attempts, known.due) == (self.attempts, self.due) => known,
            // A primary may have merged an attempt of a later term, before it hears of that term.
            Some(known) if known.term >= term => {
                Self { term: known.term, change: known.change.saturating_add(1), ..self }
            }
            Some(_) | None => Self { term, change: 1, ..self },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_wins_even_if_it_lowers_the_attempts_and_the_delay() {
        let failed = Attempt::new(3, 1_000).stamped(None, 2);
        assert!(failed > Attempt::new(9, 9_000), "any version wins against none");
        for term in 1..=3 {
            assert!(Attempt::new(2, 0).stamped(Some(failed), term) > failed);
            assert_eq!(Attempt::new(3, 1_000).stamped(Some(failed), term), failed);
        }
    }
}
