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

/// The late messages of one key, by their message ids. Those give the order of delivery, whereas
/// the wall times of two nodes may not.
#[derive(Debug, Default)]
struct LateOfKey {
    repeats: BTreeMap<(u64, ChapterName), LateRepeat>,
    /// The last message that has no retry. Only channels with `in_order` need it.
    last_other: Option<u64>,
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
            let stored = self.by_id.get(&late.id);
            let age = stored.map(|(_, stored)| stored.wall.saturating_sub(late.wall));
            if let Some((source, stored)) =
                stored.filter(|_| age.is_some_and(|it| 0 < it && it < window))
            {
                let repeat =
                    LateRepeat { late: (chapter, late.seq), stored: (*source, stored.seq) };
                let of_key = self.found.entry(late.key).or_default();
                of_key.repeats.insert((late.message_id, chapter), repeat);
            } else if self.is_ordered
                && age != Some(0)
                && (self.found.len() < IDS_MAX || self.found.contains_key(&late.key))
            {
                let last = &mut self.found.entry(late.key).or_default().last_other;
                *last = (*last).max(Some(late.message_id));
            }
        }
    }

    /// The repeats of each key that no other late message follows, oldest first. The other
    /// messages are remembered, because the next node that returns may bring earlier ones.
    pub(super) fn take_found(&mut self) -> Vec<Vec<LateRepeat>> {
        let last_repeats = self.found.values_mut().map(|LateOfKey { repeats, last_other }| {
            let repeats = std::mem::take(repeats);
            let last = repeats.into_iter().filter(|((id, _), _)| Some(*id) > *last_other);
            Vec::from_iter(last.map(|(_, repeat)| repeat))
        });
        last_repeats.filter(|repeats| !repeats.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHAPTER: ChapterName = ChapterName { writer: 1, epoch: 1, number: 1 };

    /// A record of one key, whose message id follows its wall time.
    const fn record(id: u128, wall: i64) -> RecordId {
        RecordId { seq: 0, message_id: wall.unsigned_abs(), wall, id, key: Some(5) }
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_of_its_key_in_whatever_order_they_arrive() {
        for arrivals in [[1, 2, 3], [2, 1, 3], [3, 2, 1]] {
            let mut meanwhile = StoredMeanwhile::default();
            meanwhile.set_ordered(true);
            meanwhile.note(None, RecordId { seq: 1, ..record(1, 50) });
            meanwhile.note(None, RecordId { seq: 3, ..record(3, 50) });
            for id in arrivals {
                meanwhile.check(CHAPTER, &[record(id, id as i64)].into(), 100);
            }
            let third = LateRepeat { late: (CHAPTER, 0), stored: (None, 3) };
            assert_eq!(meanwhile.take_found(), [[third]], "{arrivals:?}");
        }
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_that_another_node_has_brought_earlier() {
        let mut meanwhile = StoredMeanwhile::default();
        meanwhile.set_ordered(true);
        meanwhile.check(CHAPTER, &[record(2, 2)].into(), 100);
        assert!(meanwhile.take_found().is_empty());
        meanwhile.note(None, record(1, 50));
        meanwhile.check(CHAPTER, &[record(1, 1)].into(), 100);
        assert!(meanwhile.take_found().is_empty());
    }

    #[test]
    fn a_repeat_goes_after_an_earlier_message_from_a_node_whose_clock_is_ahead() {
        let mut meanwhile = StoredMeanwhile::default();
        meanwhile.set_ordered(true);
        meanwhile.check(CHAPTER, &[RecordId { wall: 30, ..record(1, 1) }].into(), 100);
        meanwhile.note(None, record(2, 50));
        meanwhile.check(CHAPTER, &[record(2, 2)].into(), 100);
        let repeat = LateRepeat { late: (CHAPTER, 0), stored: (None, 0) };
        assert_eq!(meanwhile.take_found(), [[repeat]]);
    }
}
