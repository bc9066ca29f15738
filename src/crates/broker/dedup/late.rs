//! Recognises the late messages whose retries a home has already stored.
//!
//! A node that dies may have records that it has not replicated. Their publishers got no `OK`, and
//! retry at the next home. The first records arrive there when the node returns.
//!
//! That an id is known does not prove a repeat: the same record may have brought it, from another
//! replica or from before a compaction. So the home notes what it stores itself while nodes are
//! missing, and only a strictly older record gives way. Two homes then never drop each other's.
//! In a planned move, the next home inherits these notes.
//!
//! A late message that stays would pass the retries of the earlier ones of its key. So these stay
//! too, and come twice.

use std::collections::{BTreeMap, VecDeque};

use grapevine_protocol::ChannelName;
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

/// What a home has stored while nodes were missing, for the next home.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Retries {
    /// The channels that have got the records.
    pub channels: Vec<ChannelName>,
    /// The records, oldest first.
    pub records: Vec<Retry>,
}

/// A record that may be the retry of a late message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Retry {
    /// The dedup id.
    pub id: u128,
    /// The id of the message.
    pub message_id: u64,
    /// When it was published, by the wall clock.
    pub wall: i64,
    /// The hash of its key.
    pub key: Option<u32>,
    /// The id of the last late message of that key that has no retry.
    pub last_other: Option<u64>,
    /// As in [`LateRepeat`]. `None`: it lacked replicas in a move, so nothing gives way to it.
    pub stored: Option<(Option<ChapterName>, u64)>,
}

/// What a home has stored while nodes were missing.
#[derive(Debug, Default)]
pub(super) struct StoredMeanwhile {
    by_id: FxHashMap<u128, Retry>,
    /// The highest message id among those.
    highest_id: u64,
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
        *self = Self { is_ordered: self.is_ordered, ..Self::default() };
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.by_id.is_empty()
    }

    /// Takes what this node has stored as a home, so that nothing gives way to it here any more.
    pub(super) fn take_retries(&mut self) -> Vec<Retry> {
        let last_other = |key| self.found.get(&key).and_then(|it| it.last_other);
        let retries = self.by_id.values().map(|it| Retry { last_other: last_other(it.key), ..*it });
        let mut retries = Vec::from_iter(retries);
        retries.sort_unstable_by_key(|retry| (retry.message_id, retry.id));
        if self.has_retries() {
            self.clear();
        }
        retries
    }

    /// Adds what the last home has stored, unless its ids were cleared at a later wall time.
    pub(super) fn inherit(&mut self, retries: &[Retry], cleared_at: Option<i64>) {
        for retry in retries.iter().filter(|retry| Some(retry.wall) >= cleared_at) {
            if !self.by_id.contains_key(&retry.id) {
                self.insert(*retry);
            }
            if let Some(message_id) = retry.last_other {
                self.note_other(retry.key, message_id);
            }
        }
    }

    pub(super) fn note(&mut self, source: Source, record: RecordId) {
        let RecordId { seq, message_id, wall, id, key } = record;
        let stored = Some((source, seq));
        self.insert(Retry { id, message_id, wall, key, last_other: None, stored });
    }

    fn insert(&mut self, retry: Retry) {
        if self.by_id.len() < IDS_MAX {
            self.by_id.insert(retry.id, retry);
            self.highest_id = self.highest_id.max(retry.message_id);
        }
    }

    /// Notes a message that has arrived, and is delivered anyway.
    fn note_other(&mut self, key: Option<u32>, message_id: u64) {
        // What the last home has stored beyond its notes comes after all retries.
        let may_pass_a_retry = self.by_id.len() < IDS_MAX || message_id < self.highest_id;
        let has_room = self.found.len() < IDS_MAX || self.found.contains_key(&key);
        if self.is_ordered && may_pass_a_retry && has_room {
            let last = &mut self.found.entry(key).or_default().last_other;
            *last = (*last).max(Some(message_id));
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
            let retry = self.by_id.get(&late.id);
            let age = retry.map(|retry| retry.wall.saturating_sub(late.wall));
            let newer = retry.filter(|_| age.is_some_and(|it| 0 < it && it < window));
            if let Some(stored) = newer.and_then(|retry| retry.stored) {
                let repeat = LateRepeat { late: (chapter, late.seq), stored };
                let of_key = self.found.entry(late.key).or_default();
                of_key.repeats.insert((late.message_id, chapter), repeat);
            } else if age != Some(0) {
                self.note_other(late.key, late.message_id);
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

    /// The next home of `last`, in an ordered topic.
    fn successor(mut last: StoredMeanwhile) -> StoredMeanwhile {
        let mut next = StoredMeanwhile::default();
        next.set_ordered(true);
        next.inherit(&last.take_retries(), None);
        assert!(!last.has_retries());
        next
    }

    #[test]
    fn a_repeat_goes_at_the_next_home_however_much_the_last_one_has_stored() {
        let mut last = StoredMeanwhile::default();
        let stored =
            VecDeque::from_iter((0..IDS_MAX + 9).map(|i| record(i as u128, 50 + i as i64)));
        stored.iter().for_each(|record| last.note(None, *record));
        let mut next = successor(last);
        next.check(ChapterName { writer: 2, ..CHAPTER }, &stored, 100);
        next.check(CHAPTER, &[record(1, 1)].into(), 100);
        assert_eq!(next.take_found(), [[LateRepeat { late: (CHAPTER, 0), stored: (None, 0) }]]);
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_that_the_last_home_has_got() {
        let mut last = StoredMeanwhile::default();
        last.set_ordered(true);
        last.check(CHAPTER, &[record(2, 2)].into(), 100);
        last.note(None, record(1, 50));
        let mut next = successor(last);
        next.check(CHAPTER, &[record(1, 1)].into(), 100);
        assert!(next.take_found().is_empty());
    }
}
