//! A set of records that is counted again and again, within bounds that move forward.

use std::ops::Deref;

use grapevine_storage::Ranges;

/// [`Ranges`] with their last count. The next count costs only as much as its bounds have moved.
#[derive(Debug, Default)]
pub(crate) struct CountedRanges {
    ranges: Ranges,
    from: u64,
    until: u64,
    count: u64,
}

impl CountedRanges {
    pub(crate) const fn new(ranges: Ranges) -> Self {
        Self { ranges, from: 0, until: 0, count: 0 }
    }

    pub(crate) fn into_ranges(self) -> Ranges {
        self.ranges
    }

    /// As [`Ranges::count`].
    pub(crate) fn count(&self, from: u64, until: u64) -> u64 {
        if !(self.from..=self.until).contains(&from) || until < self.until {
            return self.ranges.count(from, until);
        }
        self.count - self.ranges.count(self.from, from) + self.ranges.count(self.until, until)
    }

    /// Remembers the count within these bounds.
    pub(crate) fn move_bounds(&mut self, from: u64, until: u64) {
        let until = until.max(from);
        self.count = self.count(from, until);
        self.from = from;
        self.until = until;
    }
}

impl Deref for CountedRanges {
    type Target = Ranges;

    fn deref(&self) -> &Ranges {
        &self.ranges
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_count_does_not_depend_on_the_earlier_ones(
            pieces in vec((0..60_u64, 0..5_u64), 0..20),
            bounds in vec((0..70_u64, 0..70_u64), 1..10),
        ) {
            let ranges = Ranges::from_iter(pieces.iter().map(|&(from, len)| (from, from + len)));
            let mut counted = CountedRanges::new(ranges.clone());
            for (from, until) in bounds {
                prop_assert_eq!(counted.count(from, until), ranges.count(from, until));
                counted.move_bounds(from, until);
            }
        }
    }
}
