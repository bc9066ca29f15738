//! The records ahead of a cursor that it skips without reading them.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_storage::{Jump, Position};

/// The jumps ahead of a channel, and how many messages they skip. A large cancellation makes
/// hundreds of thousands, so no step may visit them all.
#[derive(Debug, Default)]
pub(crate) struct Jumps {
    /// For the first seq of each jump, where reading continues.
    ends: BTreeMap<u64, Position>,
    messages: u64,
    /// The first seqs of the jumps that are new or longer since the last checkpoint.
    unsaved: BTreeSet<u64>,
}

impl Jumps {
    /// Skips the messages from `at` up to `to`, none of which another jump skips.
    pub(crate) fn insert(&mut self, at: u64, to: Position) {
        debug_assert!(at <= to.seq, "a jump leads forward");
        let before = self.ends.range(..=at).next_back().filter(|(_, end)| end.seq >= at);
        let (first, old_end) = before.map_or((at, at), |(first, end)| (*first, end.seq));
        // A log may have been skipped to there already, when its backlog was dropped.
        if to.seq < old_end {
            return;
        }
        self.messages += to.seq - old_end;
        self.ends.insert(first, to);
        self.unsaved.insert(first);
    }

    /// Where reading continues, if this record is skipped.
    pub(crate) fn end_of(&self, seq: u64) -> Option<Position> {
        let (_, end) = self.ends.range(..=seq).next_back()?;
        (seq < end.seq).then_some(*end)
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        self.end_of(seq).is_some()
    }

    /// Returns where reading continues from `next`. Drops the jumps that begin there or before.
    #[inline] // for each pull
    pub(crate) fn take(&mut self, mut next: Position) -> Position {
        while let Some(first) = self.ends.first_entry().filter(|it| *it.key() <= next.seq) {
            let (at, to) = first.remove_entry();
            next = next.max(to);
            self.messages -= to.seq - at;
            self.unsaved.remove(&at);
        }
        next
    }

    /// Where the first jump begins.
    pub(crate) fn first_at(&self) -> Option<u64> {
        self.ends.first_key_value().map(|(at, _)| *at)
    }

    /// Messages skipped by all jumps.
    pub(crate) const fn messages(&self) -> u64 {
        self.messages
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// All jumps, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Jump> {
        self.ends.iter().map(|(&at, &to)| Jump { at, to })
    }

    /// The jumps that the journal lacks, ascending.
    pub(crate) fn unsaved(&self) -> impl Iterator<Item = Jump> {
        self.unsaved.iter().map(|&at| Jump { at, to: self.ends[&at] })
    }

    pub(crate) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(crate) fn note_saved(&mut self) {
        self.unsaved.clear();
    }
}

impl FromIterator<Jump> for Jumps {
    fn from_iter<I: IntoIterator<Item = Jump>>(jumps: I) -> Self {
        let mut all = Self::default();
        for jump in jumps.into_iter().filter(|jump| jump.at <= jump.to.seq) {
            all.insert(jump.at, jump.to);
        }
        all
    }
}
