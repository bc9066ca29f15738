//! Dedup ids that go from one node to another: to a new home, and from the home to its replicas.
//!
//! Such ids belong to no log of the topic. They are written to the id files only at a home, after
//! the owner has synced all messages that it has of the topic.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use grapevine_storage::{Disk, IdLine, Log, Position, Retries};
use rustc_hash::FxHashSet;

use super::{Dedup, RecordId, SETS_PER_LIMIT, SETS_PER_WINDOW, Set, ids_from, mono};
use crate::Now;

/// With this many sets, new ids join a younger one, and are remembered a little longer.
const SETS_MAX: usize = 32;

/// Dedup ids of about the same age.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct IdSet {
    /// No message with one of the ids is older.
    pub oldest: Duration,
    /// None is younger.
    pub youngest: Duration,
    /// The ids.
    pub ids: Vec<u128>,
}

/// The dedup ids of some records of a replica.
#[derive(Debug)]
pub struct RecordIds(VecDeque<RecordId>);

impl RecordIds {
    /// Reads the ids from `first` to the end of a log.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn read<D: Disk>(log: &mut Log<D>, first: Position) -> io::Result<Self> {
        ids_from(log, first, usize::MAX).map(Self)
    }

    /// When the last of the records was published, by the wall clock; `None` without ids.
    pub fn last_published(&self) -> Option<i64> {
        self.0.back().map(|record| record.wall)
    }
}

fn nanos(age: Duration) -> i64 {
    i64::try_from(age.as_nanos()).unwrap_or(i64::MAX)
}

impl Dedup {
    /// All ids, with the oldest first.
    pub(crate) fn export(&mut self, now: Now) -> Vec<IdSet> {
        self.expire(now);
        let age =
            |at: i64| Duration::from_nanos(mono(now).saturating_sub(at).max(0).unsigned_abs());
        let sets = self.sets.iter().map(|set| IdSet {
            oldest: age(set.first_at),
            youngest: age(set.last_at),
            ids: set.ids.iter().copied().collect(),
        });
        sets.collect()
    }

    /// Remembers the ids of another node. They keep their age, so that no id lives for ever by
    /// going back and forth.
    pub(crate) fn import(&mut self, IdSet { oldest, youngest, mut ids }: IdSet, now: Now) {
        self.expire(now);
        ids.retain(|id| !self.sets.iter().any(|set| set.ids.contains(id)));
        // A set with one cleared id goes as a whole: a repeat is better than a lost message.
        let is_cleared =
            self.cleared_at.is_some_and(|at| now.wall.saturating_sub(nanos(oldest)) < at);
        if ids.is_empty() || nanos(youngest) >= self.window || is_cleared {
            return;
        }
        let first_at = mono(now).saturating_sub(nanos(oldest).min(self.window.saturating_mul(2)));
        let last_at = mono(now) - nanos(youngest);
        // The frames of one set arrive at different times, so its span may grow a little.
        let span_max = self.window / SETS_PER_WINDOW + self.window / 64;
        let fits = |set: &Set| {
            set.last_at.max(last_at) - set.first_at.min(first_at) <= span_max
                && set.ids.len() < self.ids_max.div_ceil(SETS_PER_LIMIT)
        };
        let younger = self.sets.partition_point(|set| set.last_at < last_at);
        let index = match self.sets.iter().position(fits) {
            Some(index) => index,
            None if self.sets.len() >= SETS_MAX => {
                let smallest = (younger..self.sets.len()).min_by_key(|it| self.sets[*it].ids.len());
                smallest.unwrap_or(self.sets.len() - 1)
            }
            None => {
                let set = Set::new(first_at, FxHashSet::default());
                self.sets.insert(younger, set);
                younger
            }
        };
        let set = &mut self.sets[index];
        set.first_at = set.first_at.min(first_at);
        set.last_at = set.last_at.max(last_at);
        set.ids.extend(ids);
        set.is_recalled = true;
        set.has_foreign_ids = true;
        self.sets.make_contiguous().sort_by_key(|set| set.last_at);
        self.drop_excess();
    }

    pub(crate) fn export_retries(&self, first: u64, count: usize) -> Vec<Retries> {
        self.meanwhile.export(first, count)
    }

    pub(crate) fn import_retries(&mut self, retries: &Retries) {
        self.meanwhile.add(retries, true);
        self.meanwhile.expire(i64::MIN, self.ids_max);
    }

    /// Remembers the ids of records that a replica has got.
    pub(crate) fn note_replicated(&mut self, RecordIds(records): RecordIds, now: Now) {
        self.expire(now);
        for record in records {
            if self.recall_id(record.id, record.wall, now)
                && let Some(set) = self.sets.back_mut()
            {
                set.is_recalled = true;
                set.has_foreign_ids = true;
            }
        }
    }

    /// Sets the ids aside that only memory has. Returns whether there are any.
    pub(crate) fn begin_saving_foreign(&mut self, now: Now) -> bool {
        let Some(files) = &mut self.files else { return false };
        for set in &mut self.sets {
            if std::mem::take(&mut set.has_foreign_ids) {
                let wall = now.wall.saturating_sub(mono(now).saturating_sub(set.last_at));
                let ids = set.ids.iter().copied().collect();
                files.add_foreign(IdLine { wall, ids, ..IdLine::default() });
            }
        }
        let retries = self.meanwhile.take_foreign();
        if let Some(wall) = retries.iter().flat_map(|it| &it.records).map(|it| it.wall).max() {
            files.add_foreign(IdLine { wall, retries, ..IdLine::default() });
        }
        files.has_foreign()
    }

    /// Lets the next checkpoint write them.
    pub(crate) fn release_foreign(&mut self) {
        if let Some(files) = &mut self.files {
            files.release_foreign();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use grapevine_protocol::Moment;

    use super::*;

    const WINDOW_SECONDS: u64 = 100;
    const IDS_MAX: usize = 1_000;

    fn at(seconds: u64) -> Now {
        let time = Duration::from_secs(seconds);
        Now { mono: Moment(0) + time, wall: 1_800_000_000_000_000_000 + nanos(time) }
    }

    fn dedup() -> Dedup {
        let mut dedup = Dedup::default();
        dedup.configure(Duration::from_secs(WINDOW_SECONDS), IDS_MAX, None);
        dedup.forget(Some(BTreeMap::new()));
        dedup
    }

    fn of_age(seconds: u64, ids: impl IntoIterator<Item = u128>) -> IdSet {
        let age = Duration::from_secs(seconds);
        IdSet { oldest: age, youngest: age, ids: ids.into_iter().collect() }
    }

    fn known(dedup: &mut Dedup, now: Now) -> Vec<u128> {
        let mut ids = Vec::from_iter(dedup.export(now).into_iter().flat_map(|set| set.ids));
        ids.sort_unstable();
        ids
    }

    fn written(dedup: &mut Dedup, now: Now) -> Vec<u128> {
        let lines = dedup.take_safe_ids(BTreeMap::new(), |_| false, now);
        lines.into_iter().flat_map(|line| line.ids).collect()
    }

    #[test]
    fn ids_keep_their_age_on_their_way_back_and_forth() {
        let mut home = dedup();
        home.import(of_age(0, [7]), at(0));
        for seconds in (10..WINDOW_SECONDS).step_by(10) {
            let mut next = dedup();
            for set in home.export(at(seconds)) {
                next.import(set, at(seconds));
            }
            home = next;
        }
        assert_eq!(known(&mut home, at(WINDOW_SECONDS - 1)), [7]);
        assert_eq!(known(&mut home, at(WINDOW_SECONDS)), []);
    }

    #[test]
    fn old_ids_expire_first_in_whatever_order_they_arrive() {
        let mut dedup = dedup();
        for set in [of_age(10, [1]), of_age(90, [2]), of_age(50, [3]), of_age(100, [4])] {
            dedup.import(set, at(0));
        }
        assert_eq!(known(&mut dedup, at(0)), [1, 2, 3]);
        assert_eq!(known(&mut dedup, at(10)), [1, 3]);
        assert_eq!(known(&mut dedup, at(50)), [1]);
    }

    #[test]
    fn an_id_that_several_nodes_send_is_kept_once() {
        let mut dedup = dedup();
        dedup.import(of_age(10, [1, 2]), at(0));
        dedup.import(of_age(60, [2, 3]), at(0));
        assert_eq!(known(&mut dedup, at(0)), [1, 2, 3]);
    }

    #[test]
    fn imports_take_bounded_memory_whatever_ages_they_name() {
        let mut dedup = dedup();
        for first in (0..20 * IDS_MAX as u128).step_by(10) {
            let set = IdSet { oldest: Duration::MAX, ..of_age(1, first..first + 10) };
            dedup.import(set, at(0));
            assert!(dedup.sets.len() <= SETS_MAX);
        }
        let count = known(&mut dedup, at(0)).len();
        assert!((IDS_MAX..=2 * IDS_MAX).contains(&count), "{count} ids");
    }

    #[test]
    fn ids_of_a_replica_count_from_their_publish() {
        let mut dedup = dedup();
        let record =
            |id, seconds| RecordId { seq: 0, message_id: 0, wall: at(seconds).wall, id, key: None };
        dedup.note_replicated(RecordIds([record(1, 0), record(2, 60)].into()), at(110));
        assert_eq!(known(&mut dedup, at(110)), [2]);
        assert_eq!(known(&mut dedup, at(160)), []);
    }

    #[test]
    fn ids_of_other_nodes_are_written_only_after_the_sync_that_followed_them() {
        let mut dedup = dedup();
        dedup.import(of_age(0, [1]), at(0));
        assert!(dedup.begin_saving_foreign(at(0)));
        assert_eq!(written(&mut dedup, at(0)), []);
        dedup.import(of_age(0, [2]), at(0));
        dedup.release_foreign();
        assert_eq!(written(&mut dedup, at(0)), [1]);
        assert!(dedup.begin_saving_foreign(at(0)), "the later id is still to be saved");
    }
}
