//! The policy `once`: a topic remembers the dedup ids of its recent messages, and does not store a
//! repeat.
//!
//! Each record contains its id. An id is written to the topic's [`IdFiles`] only when its message
//! is synced or finished, so no crash leaves an id without its message. A start reads these files,
//! and then reads from the logs the ids that the files do not cover.
//!
//! An id is a hash XORed with a domain: one for bodies, one for named ids, and one for each pointer
//! `id`, which named ids share while it is in force. So ids that come back from files or replicas
//! need no note of their pointer. Earlier builds stored the bare hash. `Dedup::is_known` looks that
//! up too, but only in sets with ids that were read back.
//!
//! A repeat gets `OK` when its original is replicated or finished.
//!
//! [`IdFiles`]: grapevine_storage::IdFiles

mod files;
mod late;
mod originals;
mod retries;
mod transfer;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Batch, ChapterName, Disk, Log, Position};
use rustc_hash::FxHashSet;

use self::files::UnsavedIds;
use self::late::Arrivals;
pub use self::late::LateRepeat;
use self::originals::Index;
use self::retries::StoredMeanwhile;
pub use self::transfer::{IdSet, RecordIds};

use crate::{ClockSteps, KeyExtractor, Now};

/// A set of ids spans at most this fraction of the window. The oldest set is dropped as a whole, so
/// ids need no timestamps of their own.
const SETS_PER_WINDOW: i64 = 4;

/// A set holds at most this fraction of the ids. A fifth of a million fills its hash table well.
const SETS_PER_LIMIT: usize = 5;

/// The log that an id comes from: a chapter, or `None` for the topic's own log.
pub(crate) type Source = Option<ChapterName>;

/// The dedup id of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordId {
    seq: u64,
    /// The id of the message, by which `in_order` sorts.
    message_id: u64,
    /// When the record was published, by the wall clock.
    wall: i64,
    id: u128,
    key: Option<u32>,
}

/// The dedup ids of one topic.
#[derive(Debug, Default)]
pub(crate) struct Dedup {
    window: i64,
    ids_max: usize,
    clock_steps: ClockSteps,
    /// The known ids, with the oldest set first.
    sets: VecDeque<Set>,
    /// See [`KeyExtractor::domains`].
    domains: Vec<u128>,
    /// Whether the set that was dropped last was still within the window.
    is_cut: bool,
    /// When the cluster last cleared the ids, by the wall clock. Older ones that come from a log or
    /// from another node do not count.
    cleared_at: Option<i64>,
    repeats: u64,
    /// What the id files still lack, or `None` for a topic without files.
    files: Option<UnsavedIds>,
    /// Where the last message with an id ends, in each log.
    ends: BTreeMap<Source, u64>,
    /// Only chapters in which a repeat has searched for its original have an index.
    indexes: BTreeMap<ChapterName, Index>,
    meanwhile: StoredMeanwhile,
    /// `None` while no message can come late.
    arrivals: Option<Arrivals>,
}

#[derive(Debug)]
struct Set {
    /// The monotonic times of the set's first and last id, in nanoseconds. A negative time is
    /// before the start of the process.
    first_at: i64,
    last_at: i64,
    ids: FxHashSet<u128>,
    /// Whether it has ids from files or replicas, which an earlier build may have written.
    is_recalled: bool,
    /// Whether it has ids of other nodes that are not in the files.
    has_foreign_ids: bool,
}

impl Set {
    const fn new(at: i64, ids: FxHashSet<u128>) -> Self {
        Self { first_at: at, last_at: at, ids, is_recalled: false, has_foreign_ids: false }
    }
}

/// What the policies `key` and `once` have done, since the start of the process.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DedupStats {
    /// Messages that were not stored, because their ids were known.
    pub repeats: u64,
    /// Messages in whose bodies the pointer `key` found nothing.
    pub without_key: u64,
    /// Messages in whose bodies the pointer `id` found nothing.
    pub without_id: u64,
    /// Ids in memory.
    pub ids: u64,
    /// How far back all ids are known. With too many ids, this is shorter than the policy says.
    pub window: Duration,
    /// Whether `window` is shorter than the policy says.
    pub is_cut: bool,
}

const fn mono(now: Now) -> i64 {
    now.mono.as_nanos().cast_signed()
}

impl Dedup {
    pub(crate) fn new(clock_steps: ClockSteps) -> Self {
        Self { clock_steps, ..Self::default() }
    }

    /// Applies a change of the policies.
    pub(crate) fn configure(
        &mut self,
        window: Duration,
        ids_max: usize,
        extractor: Option<&KeyExtractor>,
    ) {
        self.window = i64::try_from(window.as_nanos()).unwrap_or(i64::MAX);
        self.ids_max = ids_max;
        self.domains = extractor.map(KeyExtractor::domains).unwrap_or_default();
    }

    /// Forgets all ids. `log_ends` says where each log ends, so that a start does not read the ids
    /// back from the logs. It is `None` for a topic without files.
    pub(crate) fn forget(&mut self, log_ends: Option<BTreeMap<Source, Position>>) {
        self.files = log_ends.map(UnsavedIds::starting_at);
        self.sets = VecDeque::new();
        self.meanwhile.clear();
        self.is_cut = false;
    }

    pub(crate) const fn set_cleared_at(&mut self, wall: i64) {
        self.cleared_at = Some(wall);
    }

    /// Whether every message of a batch is a repeat.
    pub(crate) fn has_only_repeats(&self, batch: &Batch) -> bool {
        let is_repeat = |id| self.is_known(id) && !batch.has_letters();
        batch.messages().all(|message| message.keys.id.is_some_and(is_repeat))
    }

    /// For each log with ids: the seq after the last record that has one.
    pub(crate) const fn ends(&self) -> &BTreeMap<Source, u64> {
        &self.ends
    }

    /// Fills in the statistics of the policy `once`.
    pub(crate) fn fill_stats(&self, stats: &mut DedupStats, now: Now) {
        let first = self.sets.front().filter(|_| self.is_cut);
        let window =
            first.map_or(self.window, |set| (mono(now) - set.first_at).clamp(0, self.window));
        stats.repeats = self.repeats;
        stats.ids = self.sets.iter().map(|set| set.ids.len() as u64).sum();
        stats.window = Duration::from_nanos(window.unsigned_abs());
        stats.is_cut = window < self.window;
    }

    /// Whether a new message with this id is a repeat. The ids of earlier builds have no domain.
    /// They expire like all others, so they count for one window after an upgrade.
    fn is_known(&self, id: u128) -> bool {
        self.sets.iter().any(|set| {
            set.ids.contains(&id)
                || set.is_recalled && self.domains.iter().any(|it| set.ids.contains(&(id ^ it)))
        })
    }

    /// Removes the messages from a batch whose ids are known or occur earlier in the batch.
    pub(crate) fn drop_repeats(&mut self, batch: &mut Batch, now: Now) {
        self.expire(now);
        let mut seen = FxHashSet::default();
        let has_several = batch.len() > 1;
        let repeats = Vec::from_iter(batch.messages().filter_map(|message| {
            let id = message.keys.id?;
            let is_known = self.is_known(id);
            mutant!(NotesIdBeforeStore, self.remember(id, mono(now)));
            (is_known || has_several && !seen.insert(id)).then_some(message.index)
        }));
        batch.drop_repeats(repeats);
    }

    fn expire(&mut self, now: Now) {
        let is_old = |set: &mut Set| mono(now).saturating_sub(set.last_at) >= self.window;
        while self.sets.pop_front_if(is_old).is_some() {
            self.is_cut = false;
        }
        self.meanwhile.expire(now.wall.saturating_sub(self.window), self.ids_max);
    }

    fn remember(&mut self, id: u128, at: i64) {
        let has_capacity = |set: &&mut Set| {
            at - set.first_at <= self.window / SETS_PER_WINDOW
                && set.ids.len() < self.ids_max.div_ceil(SETS_PER_LIMIT)
        };
        if let Some(set) = self.sets.back_mut().filter(has_capacity) {
            set.last_at = set.last_at.max(at);
            set.ids.insert(id);
            return;
        }
        self.drop_excess();
        self.sets.push_back(Set::new(at, FxHashSet::from_iter([id])));
    }

    /// Forgets the oldest sets, as long as the others have enough ids.
    fn drop_excess(&mut self) {
        while self.sets.iter().skip(1).map(|set| set.ids.len()).sum::<usize>() >= self.ids_max {
            self.sets.pop_front();
            self.is_cut = true;
        }
    }

    /// Remembers an id that was published at this wall time, unless that is too long ago, or
    /// another log, file or node has brought it already. Returns whether it did.
    fn recall_id(&mut self, id: u128, wall: i64, now: Now) -> bool {
        let age = now.wall.saturating_sub(self.clock_steps.corrected(wall)).max(0);
        // An id in a much older set belongs to an earlier message, and expires too early.
        let at = mono(now).saturating_sub(age);
        let is_recent = |set: &Set| at.saturating_sub(set.last_at) < self.window / SETS_PER_WINDOW;
        let is_known = self.sets.iter().any(|set| is_recent(set) && set.ids.contains(&id));
        let is_new = !is_known && age < self.window && self.cleared_at.is_none_or(|at| wall >= at);
        if is_new {
            self.remember(id, at);
        }
        is_new
    }

    /// Notes that any set may now contain ids that this process did not compute.
    fn mark_recalled(&mut self) {
        for set in &mut self.sets {
            set.is_recalled = true;
        }
    }

    /// Remembers the ids of a batch that was just appended to a log, at `first_seq`. `channels`
    /// returns the durable channels that get it.
    pub(crate) fn note_stored(
        &mut self,
        source: Source,
        first_seq: u64,
        batch: &Batch,
        channels: impl FnOnce() -> Vec<ChannelName>,
        now: Now,
    ) {
        self.repeats += batch.repeats().len() as u64;
        let records = || {
            batch.messages().filter_map(|message| {
                Some(RecordId {
                    seq: first_seq + message.index as u64,
                    message_id: message.id,
                    wall: now.wall,
                    id: message.keys.id?,
                    key: message.keys.key,
                })
            })
        };
        for record in records() {
            self.remember(record.id, mono(now));
            self.note(source, record);
        }
        if self.meanwhile.has_room() {
            self.meanwhile.note(source, channels(), records());
        }
    }

    /// Remembers the ids of the records that another replica has added to a chapter, from `first`
    /// on.
    pub(crate) fn recall_appended<D: Disk>(
        &mut self,
        chapter: ChapterName,
        log: &mut Log<D>,
        first: Position,
        now: Now,
    ) -> io::Result<()> {
        self.recall(Some(chapter), ids_from(log, first, self.ids_max)?, now);
        Ok(())
    }

    /// Remembers ids that are in a log but not in the id files.
    fn recall(&mut self, source: Source, records: VecDeque<RecordId>, now: Now) {
        if let Some(chapter) = source {
            self.note_arrivals(chapter, &records);
        }
        for record in records {
            self.recall_id(record.id, record.wall, now);
            self.note(source, record);
        }
        self.mark_recalled();
    }

    /// Notes where the record of an id is, and queues the id for the id files.
    #[inline] // for each publish with an id
    fn note(&mut self, source: Source, record: RecordId) {
        self.ends.insert(source, record.seq + 1);
        if let Some(files) = &mut self.files {
            files.add(source, record, self.ids_max);
        }
    }
}

/// Reads the ids in a log from `from` on, and returns at most the last `ids_max` of them.
fn ids_from<D: Disk>(
    log: &mut Log<D>,
    from: Position,
    ids_max: usize,
) -> io::Result<VecDeque<RecordId>> {
    let mut all = VecDeque::new();
    log.read(from.min(log.end()), u64::MAX, &mut |record| {
        // A dead letter is no publish. As a late repeat of its own original it would be dropped.
        if let Some(id) = record.keys().id.filter(|_| record.origin.is_empty()) {
            all.push_back(RecordId {
                seq: record.position.seq,
                message_id: record.id,
                wall: record.timestamp,
                id,
                key: record.keys().key,
            });
        }
        if all.len() > ids_max {
            all.pop_front();
        }
        ControlFlow::Continue(())
    })?;
    Ok(all)
}
