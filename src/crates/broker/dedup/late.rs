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
    /// By key: the repeats that no other late message follows, each with its wall time.
    found: BTreeMap<Option<u32>, Vec<(i64, LateRepeat)>>,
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
                self.found.entry(late.key).or_default().push((late.wall, repeat));
            } else if self.is_ordered
                && age != Some(0)
                && let Some(found) = self.found.get_mut(&late.key)
            {
                found.retain(|(wall, _)| *wall > late.wall);
            }
        }
    }

    /// The repeats of each key, in the order of their arrival.
    pub(super) fn take_found(&mut self) -> Vec<Vec<LateRepeat>> {
        let by_key = std::mem::take(&mut self.found).into_values();
        by_key.map(|found| found.into_iter().map(|(_, repeat)| repeat).collect()).collect()
    }
}
