//! Recognises the late messages whose retries a home has already stored.
//!
//! A node that dies may have records that it has not replicated. Their publishers got no `OK`, and
//! retry at the next home. The first records arrive there when the node returns.
//!
//! That an id is known does not prove a repeat: the same record may have brought it, from another
//! replica or from before a compaction. So the home notes what it stores itself while nodes are
//! missing, and only a strictly older record gives way. Two homes then never drop each other's.
//!
//! A late message that stays would pass the retries of the earlier ones of its key. So these stay
//! too, and come twice.

use std::collections::{BTreeMap, VecDeque};

use grapevine_storage::ChapterName;
use rustc_hash::FxHashMap;

use super::{RecordId, Source};

/// A message that came late, and the stored message that has the same id.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LateRepeat {
    /// The chapter of the late message, and its record there.
    pub late: (ChapterName, u64),
    /// The same for the stored one. Without a chapter, it is in the topic's own log.
    pub stored: (Option<ChapterName>, u64),
}

/// What a home has stored while nodes were missing.
#[derive(Debug, Default)]
pub(super) struct StoredMeanwhile {
    by_id: FxHashMap<u128, (Source, RecordId)>,
    /// Whether a channel has `in_order`.
    is_ordered: bool,
    /// The late messages of each key. Chapters are attached side by side, so they come in any
    /// order.
    found: BTreeMap<Option<u32>, LateOfKey>,
}

/// The place of a late message among those of its key: its wall time, and its record.
type Turn = (i64, u64);

#[derive(Debug, Default)]
struct LateOfKey {
    repeats: BTreeMap<(Turn, ChapterName), LateRepeat>,
    /// The last message that has no retry. Only channels with `in_order` need it.
    last_other: Option<Turn>,
}

/// Most ids that are noted. Retries come soon after a failover, so later ones are left out.
const IDS_MAX: usize = 100_000;

impl StoredMeanwhile {
    pub(super) const fn set_ordered(&mut self, is_ordered: bool) {
        self.is_ordered = is_ordered;
    }

    /// Forgets all, because the topic has forgotten its ids.
    pub(super) fn clear(&mut self) {
        self.by_id.clear();
        self.found.clear();
    }

    /// Forgets what this node has stored as a home, so that nothing gives way to it any more.
    pub(super) fn forget_retries(&mut self) {
        if !self.by_id.is_empty() {
            *self = Self { is_ordered: self.is_ordered, ..Self::default() };
        }
    }

    pub(super) fn note(&mut self, source: Source, record: RecordId) {
        if self.by_id.len() < IDS_MAX {
            self.by_id.insert(record.id, (source, record));
        }
    }

    /// Looks for repeats among records that have arrived in a chapter. `window` is in nanoseconds.
    pub(super) fn check(
        &mut self,
        chapter: ChapterName,
        records: &VecDeque<RecordId>,
        window: i64,
    ) {
        for late in records {
            let turn = (late.wall, late.seq);
            let stored = self.by_id.get(&late.id);
            let age = stored.map(|(_, stored)| stored.wall.saturating_sub(late.wall));
            if let Some((source, stored)) =
                stored.filter(|_| age.is_some_and(|it| 0 < it && it < window))
            {
                let repeat =
                    LateRepeat { late: (chapter, late.seq), stored: (*source, stored.seq) };
                self.found.entry(late.key).or_default().repeats.insert((turn, chapter), repeat);
            } else if self.is_ordered
                && age != Some(0)
                && (self.found.len() < IDS_MAX || self.found.contains_key(&late.key))
            {
                let last = &mut self.found.entry(late.key).or_default().last_other;
                *last = (*last).max(Some(turn));
            }
        }
    }

    /// The repeats of each key that no other late message follows, oldest first. The other
    /// messages are remembered, because the next node that returns may bring earlier ones.
    pub(super) fn take_found(&mut self) -> Vec<Vec<LateRepeat>> {
        let last_repeats = self.found.values_mut().map(|LateOfKey { repeats, last_other }| {
            let repeats = std::mem::take(repeats);
            let last = repeats.into_iter().filter(|((turn, _), _)| Some(*turn) > *last_other);
            Vec::from_iter(last.map(|(_, repeat)| repeat))
        });
        last_repeats.filter(|repeats| !repeats.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeat_stays_before_a_later_message_of_its_key_in_whatever_order_they_arrive() {
        let chapter = ChapterName { writer: 1, epoch: 1, number: 1 };
        let record = |id, wall| RecordId { seq: 0, wall, id, key: Some(5) };
        for arrivals in [[1, 2, 3], [2, 1, 3], [3, 2, 1]] {
            let mut meanwhile = StoredMeanwhile::default();
            meanwhile.set_ordered(true);
            meanwhile.note(None, RecordId { seq: 1, ..record(1, 50) });
            meanwhile.note(None, RecordId { seq: 3, ..record(3, 50) });
            for id in arrivals {
                meanwhile.check(chapter, &[record(id, id as i64)].into(), 100);
            }
            let third = LateRepeat { late: (chapter, 0), stored: (None, 3) };
            assert_eq!(meanwhile.take_found(), [[third]], "{arrivals:?}");
        }
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_that_another_node_has_brought_earlier() {
        let chapter = ChapterName { writer: 1, epoch: 1, number: 1 };
        let record = |id, wall| RecordId { seq: 0, wall, id, key: Some(5) };
        let mut meanwhile = StoredMeanwhile::default();
        meanwhile.set_ordered(true);
        meanwhile.check(chapter, &[record(2, 2)].into(), 100);
        assert!(meanwhile.take_found().is_empty());
        meanwhile.note(None, record(1, 50));
        meanwhile.check(chapter, &[record(1, 1)].into(), 100);
        assert!(meanwhile.take_found().is_empty());
    }
}
