//! Recognises the late messages whose retries a home has already stored.
//!
//! A node that dies may have records that it has not replicated. Their publishers got no `OK`, and
//! retry at the next home. The first records arrive there when the node returns.
//!
//! Only a strictly older record gives way to a [retry](super::retries), so two homes never drop
//! each other's. A late message that stays would pass the retries of the earlier ones of its key.
//! So these stay too, and come twice.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{ChapterName, Retry};

use super::retries::RECORDS_MAX;
use super::{Dedup, RecordId};

/// A message that came late, and the stored message that has the same id.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LateRepeat {
    /// The chapter of the late message, and its record there.
    pub late: (ChapterName, u64),
    /// The same for the stored one, unless its replicas need no check.
    pub stored: Option<(ChapterName, u64)>,
    /// The channels that get the stored one.
    pub channels: Arc<[ChannelName]>,
}

/// The records that have arrived in chapters, while any of them may be late.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// Whether a channel has `in_order`.
    is_ordered: bool,
    /// These wait, because each node sends the retries that it knows after its messages.
    unchecked: Vec<(ChapterName, RecordId)>,
    by_key: BTreeMap<Option<u32>, LateOfKey>,
}

/// The late messages of one key, by their message ids. Those give the order of delivery, whereas
/// the wall times of two nodes may not. Chapters are attached side by side, so they come in any
/// order.
#[derive(Debug, Default)]
struct LateOfKey {
    /// The seq of each repeat, and its retry.
    repeats: BTreeMap<(u64, ChapterName), (u64, Retry)>,
    /// For each writer, the last message that it has stored while nodes were missing. After a
    /// partition, such a message may follow a repeat of the same writer.
    last_noted: BTreeMap<u64, u64>,
}

impl Dedup {
    /// Begins or ends to look for [late repeats](LateRepeat). A node that does not store yet notes
    /// what arrives too: it may learn only afterwards that it is a home which misses a node.
    pub(crate) fn set_missing_since(
        &mut self,
        since: Option<Moment>,
        stores: bool,
        is_ordered: bool,
    ) {
        self.meanwhile.set_missing_since(since);
        if since.is_some() || !stores {
            self.arrivals.get_or_insert_default().is_ordered = is_ordered;
        } else if self.arrivals.take().is_some() {
            self.meanwhile.forget_others();
        }
    }

    /// Notes records that have arrived in a chapter.
    pub(super) fn note_arrivals(&mut self, chapter: ChapterName, records: &VecDeque<RecordId>) {
        let Some(arrivals) = &mut self.arrivals else { return };
        arrivals.unchecked.extend(records.iter().map(|record| (chapter, *record)));
        if arrivals.unchecked.len() > RECORDS_MAX {
            self.check_arrivals();
        }
    }

    /// Looks for repeats among those records.
    fn check_arrivals(&mut self) {
        let Some(arrivals) = self.arrivals.as_mut().filter(|it| !it.unchecked.is_empty()) else {
            return;
        };
        let latest = self.meanwhile.latest();
        let mut others = Vec::new();
        for (chapter, late) in std::mem::take(&mut arrivals.unchecked) {
            // After the ids were cleared, the same id names a new message.
            let retry = latest.get(&late.id).filter(|retry| {
                (1..self.window).contains(&retry.wall.saturating_sub(late.wall))
                    && self.cleared_at.is_none_or(|at| late.wall >= at)
            });
            if let Some(retry) = retry {
                let repeats = &mut arrivals.by_key.entry(late.key).or_default().repeats;
                repeats.insert((late.message_id, chapter), (late.seq, **retry));
            } else if arrivals.is_ordered && self.meanwhile.get(late.message_id, late.id).is_some()
            {
                let of_key = arrivals.by_key.entry(late.key).or_default();
                let last = of_key.last_noted.entry(chapter.writer).or_default();
                *last = late.message_id.max(*last);
            } else if arrivals.is_ordered {
                others.push((late.key, late.message_id));
            }
        }
        self.meanwhile.note_others(others);
    }

    /// The repeats of each key that no other late message follows, newest first.
    pub(crate) fn take_late_repeats(&mut self) -> Vec<Vec<LateRepeat>> {
        self.check_arrivals();
        let of_keys = self.arrivals.iter_mut().flat_map(|it| it.by_key.values_mut());
        let lists = of_keys.map(|LateOfKey { repeats, last_noted }| {
            let newest_first = std::mem::take(repeats).into_iter().rev();
            Vec::from_iter(newest_first.map_while(|((message_id, chapter), (seq, retry))| {
                let noted = self.meanwhile.get(retry.message_id, retry.id)?;
                let last = noted.retry().last_other.max(last_noted.get(&chapter.writer).copied());
                (last < Some(message_id)).then(|| LateRepeat {
                    late: (chapter, seq),
                    stored: noted.chapter().map(|name| (name, retry.seq)),
                    channels: Arc::clone(noted.channels()),
                })
            }))
        });
        lists.filter(|repeats| !repeats.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::{Position, Retries};

    use super::*;
    use crate::edge_tests::NOW;

    /// A chapter of the first home, and one of the second.
    const FIRST: ChapterName = ChapterName { writer: 1, epoch: 1, number: 1 };
    const SECOND: ChapterName = ChapterName { writer: 2, ..FIRST };

    /// A record of one key, whose message id and seq follow its wall time.
    const fn record(id: u128, time: u64) -> RecordId {
        let wall = NOW.wall - 1_000_000 + time.cast_signed();
        RecordId { seq: time, message_id: time, wall, id, key: Some(5) }
    }

    /// The ids of an ordered topic, at a home that misses a node.
    fn home() -> Dedup {
        let mut dedup = Dedup::default();
        dedup.configure(Duration::from_secs(1), 10 * RECORDS_MAX, None);
        dedup.forget(Some(BTreeMap::new()));
        dedup.set_missing_since(Some(Moment(1)), true, true);
        dedup
    }

    fn store(home: &mut Dedup, records: &[RecordId]) {
        home.meanwhile.note(None, Vec::new(), records.iter().copied());
        records.iter().for_each(|record| home.note(None, *record));
    }

    fn arrive(home: &mut Dedup, chapter: ChapterName, records: &[RecordId]) {
        home.recall(Some(chapter), records.iter().copied().collect(), NOW);
    }

    fn retries(home: &Dedup) -> Vec<Retries> {
        home.export_retries(0, usize::MAX)
    }

    fn hand_over(last: &Dedup, next: &mut Dedup) {
        retries(last).iter().for_each(|retries| next.import_retries(retries));
    }

    /// A home that has read the lines which `last` writes now, with its own log safe up to `seq`.
    fn restarted(last: &mut Dedup, seq: u64) -> Dedup {
        let mut next = home();
        let safe = [(None, Position { seq, offset: 0 })].into();
        for line in last.take_safe_ids(safe, |_| false, NOW) {
            next.recall_line(&line, None, NOW);
        }
        next
    }

    /// The seqs of the late messages that give way.
    fn dropped(home: &mut Dedup) -> Vec<u64> {
        home.take_late_repeats().concat().iter().map(|repeat| repeat.late.1).collect()
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_of_its_key_in_whatever_order_they_arrive() {
        for arrivals in [[1, 2, 3], [2, 1, 3], [3, 2, 1]] {
            let mut home = home();
            store(&mut home, &[record(1, 50), record(3, 51)]);
            for id in arrivals {
                arrive(&mut home, FIRST, &[record(id.into(), id)]);
            }
            assert_eq!(dropped(&mut home), [3], "{arrivals:?}");
        }
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_that_another_node_has_brought_earlier() {
        let mut last = home();
        arrive(&mut last, FIRST, &[record(2, 2)]);
        assert!(dropped(&mut last).is_empty());
        store(&mut last, &[record(1, 50)]);
        let mut next = home();
        hand_over(&last, &mut next);
        for home in [&mut last, &mut next] {
            arrive(home, FIRST, &[record(1, 1)]);
            assert!(dropped(home).is_empty());
        }
    }

    #[test]
    fn a_repeat_stays_before_a_later_message_of_the_other_side_of_a_partition() {
        let (mut winner, mut loser) = (home(), home());
        store(&mut loser, &[record(1, 1), record(2, 2)]);
        store(&mut winner, &[record(1, 50)]);
        arrive(&mut winner, FIRST, &[record(1, 1), record(2, 2)]);
        hand_over(&loser, &mut winner);
        assert!(dropped(&mut winner).is_empty());
    }

    #[test]
    fn a_repeat_goes_after_an_earlier_message_from_a_node_whose_clock_is_ahead() {
        let mut home = home();
        arrive(&mut home, FIRST, &[RecordId { message_id: 1, ..record(1, 30) }]);
        store(&mut home, &[record(2, 50)]);
        arrive(&mut home, FIRST, &[record(2, 2)]);
        assert_eq!(dropped(&mut home), [2]);
    }

    #[test]
    fn a_repeat_goes_although_its_own_home_has_noted_it_with_a_higher_message_id() {
        let (mut first, mut second) = (home(), home());
        let late = RecordId { message_id: 99, ..record(1, 1) };
        store(&mut first, &[late]);
        store(&mut second, &[record(1, 50)]);
        arrive(&mut second, FIRST, &[late]);
        hand_over(&first, &mut second);
        assert_eq!(dropped(&mut second), [1]);
    }

    #[test]
    fn a_message_from_before_the_ids_were_cleared_is_no_repeat() {
        let mut home = home();
        home.set_cleared_at(record(0, 10).wall);
        store(&mut home, &[record(1, 50)]);
        arrive(&mut home, FIRST, &[record(1, 1)]);
        assert!(dropped(&mut home).is_empty());
    }

    #[test]
    fn a_repeat_goes_although_its_retry_is_told_after_it() {
        let (mut last, mut next) = (home(), home());
        let stored = [record(1, 50), record(2, 51)];
        store(&mut last, &stored);
        arrive(&mut next, FIRST, &[record(1, 1), record(2, 2)]);
        arrive(&mut next, SECOND, &stored);
        hand_over(&last, &mut next);
        assert_eq!(dropped(&mut next), [2, 1]);
    }

    #[test]
    fn a_repeat_goes_at_the_next_home_however_much_was_stored_since() {
        let (mut last, mut next) = (home(), home());
        let stored = Vec::from_iter((1..RECORDS_MAX as u64 + 9).map(|i| record(i.into(), 50 + i)));
        store(&mut last, &stored);
        arrive(&mut next, SECOND, &stored);
        hand_over(&last, &mut next);
        // The second home is lost too, and its last message is retried at the third.
        let (id, time) = (u128::MAX, 2 * RECORDS_MAX as u64);
        store(&mut next, &[record(id, time + 1)]);
        arrive(&mut next, FIRST, &[record(2, 1)]);
        assert_eq!(dropped(&mut next), [1]);
        arrive(&mut next, SECOND, &[record(id, time)]);
        assert_eq!(dropped(&mut next), [time]);
    }

    #[test]
    fn a_retry_is_saved_once_its_message_is_safe() {
        let mut last = home();
        store(&mut last, &[record(1, 50), record(2, 51)]);
        let mut next = restarted(&mut last, 51);
        arrive(&mut next, FIRST, &[record(1, 1)]);
        assert_eq!(dropped(&mut next), [1]);
        arrive(&mut next, FIRST, &[record(2, 2)]);
        assert!(dropped(&mut next).is_empty());
    }

    #[test]
    fn the_retries_of_another_node_are_saved_with_its_ids() {
        let (mut last, mut next) = (home(), home());
        store(&mut last, &[record(1, 50)]);
        hand_over(&last, &mut next);
        assert!(next.begin_saving_foreign(NOW));
        assert_eq!(retries(&restarted(&mut next, 0)), []);
        next.release_foreign();
        assert_eq!(retries(&restarted(&mut next, 0)), retries(&last));
    }

    #[test]
    fn a_retry_outlives_the_window_only_while_a_node_is_missing() {
        let mut home = home();
        store(&mut home, &[record(1, 50)]);
        let later = crate::edge_tests::later(NOW, Duration::from_secs(2));
        home.expire(later);
        assert_eq!(retries(&home).len(), 1);
        home.set_missing_since(None, true, true);
        home.expire(later);
        assert_eq!(retries(&home), []);
    }
}
