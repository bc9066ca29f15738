//! Sets of numbers that lie close together.

/// A set of numbers, kept as ranges. Used for the finished messages of a log.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Ranges {
    /// First number, and the one after the last; ascending, with a gap between any two.
    ranges: Vec<(u64, u64)>,
}

impl Ranges {
    /// The empty set.
    pub const fn new() -> Self {
        Self { ranges: Vec::new() }
    }

    /// All numbers below `until`.
    pub fn below(until: u64) -> Self {
        let mut all = Self::new();
        all.insert(0, until);
        all
    }

    /// All numbers.
    pub fn all() -> Self {
        Self::below(u64::MAX)
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Number of ranges.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The ranges, ascending: first number, and the one after the last.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.ranges.iter().copied()
    }

    /// Adds the numbers from `from` up to `until`, without `until`.
    pub fn insert(&mut self, from: u64, until: u64) {
        if from >= until {
            return;
        }
        match self.ranges.last_mut() {
            // Most messages finish in order.
            Some(last) if last.0 <= from && from <= last.1 => last.1 = last.1.max(until),
            Some(last) if last.1 < from => self.ranges.push((from, until)),
            None => self.ranges.push((from, until)),
            Some(_) => {
                let first = self.ranges.partition_point(|range| range.1 < from);
                let after = self.ranges.partition_point(|range| range.0 <= until);
                let joined = self.ranges[first..after]
                    .iter()
                    .fold((from, until), |all, range| (all.0.min(range.0), all.1.max(range.1)));
                self.ranges.splice(first..after, [joined]);
            }
        }
    }

    /// Adds all numbers of `other`.
    pub fn union(&mut self, other: &Self) {
        if self.is_empty() {
            self.ranges.clone_from(&other.ranges);
            return;
        }
        let is_behind = self.ranges.last() <= other.ranges.first();
        if other.len() <= FEW || is_behind {
            for (from, until) in other.iter() {
                self.insert(from, until);
            }
            return;
        }
        let mut all = [&self.ranges[..], &other.ranges].concat();
        // This sort merges two sorted runs in linear time.
        all.sort();
        self.ranges.clear();
        for (from, until) in all {
            self.insert(from, until);
        }
    }

    /// Whether `number` is in the set.
    pub fn contains(&self, number: u64) -> bool {
        self.first_missing(number) != number
    }

    /// The lowest number from `from` on that is not in the set; `u64::MAX` at most.
    pub fn first_missing(&self, from: u64) -> u64 {
        let i = self.ranges.partition_point(|range| range.1 <= from);
        self.ranges.get(i).filter(|range| range.0 <= from).map_or(from, |range| range.1)
    }

    /// The lowest number from `from` on that is in the set.
    pub fn first_from(&self, from: u64) -> Option<u64> {
        let i = self.ranges.partition_point(|range| range.1 <= from);
        self.ranges.get(i).map(|range| range.0.max(from))
    }

    /// The numbers of this set that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut left = Self::new();
        let mut i = 0;
        for &(mut from, until) in &self.ranges {
            while other.ranges.get(i).is_some_and(|range| range.1 <= from) {
                i += 1;
            }
            let mut at = i;
            while let Some(&(begin, end)) = other.ranges.get(at)
                && begin < until
            {
                left.insert(from, begin);
                from = from.max(end);
                at += 1;
            }
            left.insert(from, until);
        }
        left
    }

    /// How many numbers between `from` and `until` are in the set.
    pub fn count(&self, from: u64, until: u64) -> u64 {
        let first = self.ranges.partition_point(|range| range.1 <= from);
        let within = self.ranges[first..].iter().take_while(|range| range.0 < until);
        within.map(|range| range.1.min(until).saturating_sub(range.0.max(from))).sum()
    }
}

impl FromIterator<(u64, u64)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> Self {
        let mut all = Self::new();
        for (from, until) in ranges {
            all.insert(from, until);
        }
        all
    }
}

/// `union` adds up to this number of ranges one by one, instead of sorting all.
const FEW: usize = 16;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn set(ranges: &Ranges) -> BTreeSet<u64> {
        ranges.iter().flat_map(|(from, until)| from..until).collect()
    }

    proptest! {
        #[test]
        fn ranges_are_the_set_of_their_numbers(
            a in vec((0..60_u64, 0..9_u64), 0..40),
            b in vec((0..60_u64, 0..9_u64), 0..40),
            at in 0..70_u64,
        ) {
            let numbers = |pieces: &[(u64, u64)]| -> BTreeSet<u64> {
                pieces.iter().flat_map(|&(from, len)| from..from + len).collect()
            };
            let ranges = |pieces: &[(u64, u64)]| -> Ranges {
                pieces.iter().map(|&(from, len)| (from, from + len)).collect()
            };
            let want = numbers(&a);
            let other = numbers(&b);
            let mut have = ranges(&a);
            prop_assert_eq!(set(&have), want.clone());
            let gaps = have.ranges.windows(2).all(|two| two[0].1 < two[1].0);
            prop_assert!(gaps, "neighbours are one range: {:?}", have);
            prop_assert_eq!(have.contains(at), want.contains(&at));
            let missing = (at..).find(|number| !want.contains(number));
            prop_assert_eq!(Some(have.first_missing(at)), missing);
            prop_assert_eq!(have.count(5, at), want.range(5..at.max(5)).count() as u64);
            let left = have.without(&ranges(&b));
            prop_assert_eq!(set(&left), want.difference(&other).copied().collect());
            have.union(&ranges(&b));
            prop_assert_eq!(set(&have), want.union(&other).copied().collect());
        }
    }
}
