//! The policy `once`: a topic remembers the ids of its last messages, and stores no repeat.
//!
//! Each record has its id. An id goes into the topic's [`IdFiles`] only when its message is on the
//! device, or finished. So no crash leaves an id without its message. A start reads the files, and
//! from the logs what they do not cover.
//!
//! [`IdFiles`]: grapevine_storage::IdFiles

mod originals;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use grapevine_storage::{Batch, ChapterName, Disk, IdLine, Log, LogId, Position};
use rustc_hash::FxHashSet;

use self::originals::Index;
use crate::topic::gauge::first_at;
use crate::{KeyExtractor, Now, Role, Stored, Topic};

/// A set of ids spans at most this share of the window. The oldest set goes whole, so no id needs
/// a date.
const SETS_PER_WINDOW: i64 = 4;

/// A set has at most this share of the ids. A fifth of a million fills its table well.
const SETS_PER_LIMIT: usize = 5;

/// A log: a part with copies, or the own one.
type Source = Option<ChapterName>;

/// The seq of a record, its wall time, and its id.
pub(crate) type Noted = (u64, i64, u128);

/// The ids of one topic.
#[derive(Debug, Default)]
pub(crate) struct Dedup {
    window: i64,
    pub(crate) ids_max: usize,
    /// The oldest first.
    sets: VecDeque<Set>,
    /// See [`KeyExtractor::domains`].
    domains: Vec<u128>,
    /// Whether the last set that went was still within the window.
    is_cut: bool,
    repeats: u64,
    /// `None` for a topic without files.
    files: Option<Unsaved>,
    /// Where the last message with an id ends, in each log.
    ends: BTreeMap<Source, u64>,
    /// Only for chapters in which a repeat has looked for its original.
    indexes: BTreeMap<ChapterName, Index>,
}

#[derive(Debug)]
struct Set {
    /// Monotonic times of its first and last id, in nanoseconds. Below 0: before the process.
    times: (i64, i64),
    ids: FxHashSet<u128>,
    /// Whether it has ids from files or replicas, which an earlier build may have written.
    is_recalled: bool,
}

/// What the files lack.
#[derive(Debug, Default)]
struct Unsaved {
    ids: BTreeMap<Source, VecDeque<Noted>>,
    /// For each log: the files have, or need not have, all ids below this place.
    covered: BTreeMap<Source, Position>,
    /// Whether the files must be told `covered`, although it has not moved.
    is_new: bool,
}

/// What the policies `key` and `once` have done, since the start of the process.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DedupStats {
    /// Messages that were not stored, because their ids were known.
    pub repeats: u64,
    /// Messages in whose bodies the pointer `key` has led nowhere.
    pub without_key: u64,
    /// The same for the pointer `id`.
    pub without_id: u64,
    /// Ids in memory.
    pub ids: u64,
    /// How far back all ids are known. Less than the policy says if there are too many.
    pub window: Duration,
    /// Whether it is less.
    pub is_cut: bool,
}

const fn mono(now: Now) -> i64 {
    now.mono.as_nanos().cast_signed()
}

impl Dedup {
    /// Whether a new message with this id is a repeat. The ids of earlier builds have no domain.
    /// They expire like all others, so they count for one window after an upgrade.
    fn is_known(&self, id: u128) -> bool {
        self.sets.iter().any(|set| {
            set.ids.contains(&id)
                || set.is_recalled && self.domains.iter().any(|it| set.ids.contains(&(id ^ it)))
        })
    }

    /// Takes the messages out of a batch whose ids are known, or stand earlier in it.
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
        let is_old = |set: &mut Set| mono(now).saturating_sub(set.times.1) >= self.window;
        while self.sets.pop_front_if(is_old).is_some() {
            self.is_cut = false;
        }
    }

    fn remember(&mut self, id: u128, at: i64) {
        let has_room = |set: &&mut Set| {
            at - set.times.0 <= self.window / SETS_PER_WINDOW
                && set.ids.len() < self.ids_max.div_ceil(SETS_PER_LIMIT)
        };
        if let Some(set) = self.sets.back_mut().filter(has_room) {
            set.times.1 = set.times.1.max(at);
            set.ids.insert(id);
            return;
        }
        while self.sets.iter().skip(1).map(|set| set.ids.len()).sum::<usize>() >= self.ids_max {
            self.sets.pop_front();
            self.is_cut = true;
        }
        let ids = FxHashSet::from_iter([id]);
        self.sets.push_back(Set { times: (at, at), ids, is_recalled: false });
    }

    /// Remembers an id that was published at this wall time, unless that is too long ago.
    fn remember_from(&mut self, id: u128, wall: i64, now: Now) {
        let age = now.wall.saturating_sub(wall).max(0);
        if age < self.window {
            self.remember(id, mono(now) - age);
        }
    }

    /// Notes that any set may have got ids that this process has not computed.
    fn mark_recalled(&mut self) {
        for set in &mut self.sets {
            set.is_recalled = true;
        }
    }

    /// Notes ids that a log has, and the files do not.
    pub(crate) fn recall(
        &mut self,
        source: Source,
        noted: impl IntoIterator<Item = Noted>,
        now: Now,
    ) {
        self.note(source, noted, now);
        self.mark_recalled();
    }

    /// Remembers the ids of records, and keeps them for the files.
    fn note(&mut self, source: Source, noted: impl IntoIterator<Item = Noted>, now: Now) {
        for it @ (seq, wall, id) in noted {
            self.remember_from(id, wall, now);
            self.ends.insert(source, seq + 1);
            if let Some(unsaved) =
                self.files.as_mut().map(|files| files.ids.entry(source).or_default())
            {
                unsaved.push_back(it);
                if unsaved.len() > self.ids_max {
                    unsaved.pop_front();
                }
            }
        }
    }
}

/// The ids in a log from `from` on, and the last `ids_max` of them at most.
pub(crate) fn ids_from<D: Disk>(
    log: &mut Log<D>,
    from: Position,
    ids_max: usize,
) -> io::Result<VecDeque<Noted>> {
    let mut all = VecDeque::new();
    log.read(from.min(log.end()), u64::MAX, &mut |record| {
        all.extend(record.keys().id.map(|id| (record.position.seq, record.timestamp, id)));
        if all.len() > ids_max {
            all.pop_front();
        }
        ControlFlow::Continue(())
    })?;
    Ok(all)
}

/// What a search for ids in one log needs. It runs without the topic's lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    covered: Option<Position>,
    /// The wall time at which the window begins.
    since: i64,
    ids_max: usize,
}

impl Search {
    pub(crate) fn run<D: Disk>(self, log: &mut Log<D>) -> io::Result<VecDeque<Noted>> {
        let mut firsts = log.segments().into_iter().map(|segment| segment.first).rev();
        let is_old = |first: &Position| {
            first_at(log, *first, &mut None).is_some_and(|it| it.timestamp < self.since)
        };
        let from = self.covered.or_else(|| firsts.find(is_old)).unwrap_or_default();
        ids_from(log, from, self.ids_max)
    }
}

impl<D: Disk> Topic<D> {
    pub(crate) fn set_once(&mut self, window: Option<Duration>) {
        let had_ids = self.once.is_some();
        let Some(window) = window else {
            self.has_void_ids |= self.once.take().is_some();
            return;
        };
        let once = self.once.get_or_insert_default();
        once.window = i64::try_from(window.as_nanos()).unwrap_or(i64::MAX);
        once.ids_max = self.settings.order.ids_max.max(1);
        once.domains =
            self.limits.extractor.as_deref().map(KeyExtractor::domains).unwrap_or_default();
        if !had_ids {
            self.forget_ids();
        }
    }

    /// Forgets all ids, also those that the logs still have.
    pub(crate) fn forget_ids(&mut self) {
        let covered = self.sources().map(|(source, id)| (source, self.end_of(id))).collect();
        let Some(once) = &mut self.once else { return };
        once.files = (!self.name.is_ephemeral()).then(|| Unsaved {
            covered,
            is_new: true,
            ..Unsaved::default()
        });
        once.sets = VecDeque::new();
        once.is_cut = false;
        self.has_void_ids = true;
    }

    /// The logs that publishers have written to.
    fn sources(&self) -> impl Iterator<Item = (Source, LogId)> {
        let all = self.logs.iter().filter(|(id, _)| !id.is_compacted());
        all.map(|(id, log)| (log.chapter.as_ref().map(|chapter| chapter.name), id))
    }

    /// Notes the ids of a batch that a part has just got, and counts missing fields.
    pub(crate) fn note_keys(&mut self, id: LogId, batch: &Batch, now: Now) {
        let Some((log, extractor)) = self.logs.get(id).zip(self.limits.extractor.as_ref()) else {
            return;
        };
        let source = log.chapter.as_ref().map(|chapter| chapter.name);
        let first = log.records.end().seq - batch.len() as u64;
        let unmarked = &mut self.limits.unmarked;
        let noted = batch.messages().filter_map(|message| {
            unmarked[0] += u64::from(extractor.fields.key.is_some() && message.keys.key.is_none());
            unmarked[1] += u64::from(extractor.has_ids && message.keys.id.is_none());
            Some((first + message.index as u64, now.wall, message.keys.id?))
        });
        match &mut self.once {
            Some(once) => {
                once.repeats += batch.repeats().len() as u64;
                once.note(source, noted, now);
            }
            None => noted.for_each(drop),
        }
    }

    /// Whether the topic has the policy `once`.
    pub const fn has_once(&self) -> bool {
        self.once.is_some()
    }

    /// Whether a batch has nothing but repeats, and so takes no disk space.
    pub fn has_only_repeats(&self, batch: &Batch) -> bool {
        let Some(once) = &self.once else { return false };
        batch.messages().all(|message| message.keys.id.is_some_and(|id| once.is_known(id)))
    }

    /// Where messages with known ids are. A repeat gets `OK` when these are as safe as any other.
    /// A part that is not added yet has the number of the own log, and no copies so far.
    pub fn firsts_of_repeats(&self) -> Vec<Stored> {
        mutant!(AcksDuplicateEarly, return Vec::new());
        let ends = self.once.iter().flat_map(|once| &once.ends);
        let stored = ends.filter_map(|(&name, &seq)| {
            let Some(found) = name else {
                return Some(Stored { log_id: LogId::OWN, name, end: self.end_of(LogId::OWN) });
            };
            match self.chapter(found) {
                Some((log_id, Role::Primary)) => {
                    Some(Stored { log_id, name, end: self.end_of(log_id) })
                }
                None if self.awaited.contains(&found) => {
                    Some(Stored { log_id: LogId::OWN, name, end: Position { seq, offset: 0 } })
                }
                Some(_) | None => None,
            }
        });
        stored.collect()
    }

    /// Whether a part is on the device up to `end`.
    pub fn is_synced(&self, log_id: LogId, end: Position) -> bool {
        self.logs.get(log_id).is_none_or(|log| log.records.synced() >= end)
    }

    /// Takes the ids whose messages are on the device or finished.
    pub(crate) fn safe_ids(&mut self, now: Now) -> Vec<IdLine> {
        let safe = |id| {
            self.logs
                .get(id)
                .map_or_else(Position::default, |it| it.records.synced())
                .max(self.floor(id))
        };
        let sources = self.sources().filter(|_| self.once.is_some());
        let mut safe = BTreeMap::from_iter(sources.map(|(source, id)| (source, safe(id))));
        let indexed = self.once.iter().flat_map(|once| once.indexes.keys().copied());
        let unfinished = Vec::from_iter(indexed.filter(|name| self.unfinished_in(*name) > 0));
        let Some(once) = &mut self.once else { return Vec::new() };
        once.expire(now);
        let is_there = |source: &Source| {
            safe.contains_key(source) || source.is_some_and(|it| self.awaited.contains(&it))
        };
        once.ends.retain(|source, _| is_there(source));
        // A log without unfinished records needs no index.
        once.indexes.retain(|name, _| unfinished.contains(name));
        let Some(files) = &mut once.files else { return Vec::new() };
        files.covered.retain(|source, _| is_there(source));
        // A part that has left the topic is finished, or another node has it.
        let gone = Vec::from_iter(files.ids.keys().copied().filter(|source| !is_there(source)));
        safe.extend(gone.into_iter().map(|source| (source, Position { seq: u64::MAX, offset: 0 })));
        let mut lines = Vec::new();
        for (source, safe) in safe {
            let covered = files.covered.entry(source).or_default();
            if safe <= *covered && !files.is_new {
                continue;
            }
            *covered = safe.max(*covered);
            let unsaved = files.ids.entry(source).or_default();
            let noted =
                Vec::from_iter(unsaved.drain(..unsaved.partition_point(|it| it.0 < covered.seq)));
            let wall = noted.iter().map(|it| it.1).max().unwrap_or(now.wall);
            let covered = if covered.seq == u64::MAX { Position::default() } else { *covered };
            lines.push(IdLine {
                chapter: source,
                covered,
                wall,
                ids: noted.iter().map(|it| it.2).collect(),
            });
        }
        files.is_new = false;
        files.ids.retain(|_, unsaved| !unsaved.is_empty());
        lines
    }

    /// The window and the bound of the files. Without the policy they keep nothing.
    pub(crate) fn id_limits(&self) -> (Duration, usize) {
        (self.limits.rules.once.unwrap_or_default(), self.settings.order.ids_max.max(1))
    }

    /// Begins to read the files at a start. Without the policy they are void.
    pub(crate) fn begin_recall(&mut self) {
        self.has_void_ids = self.once.is_none();
        for once in self.once.iter_mut() {
            once.files = Some(Unsaved::default());
        }
    }

    /// Takes a line of the files.
    pub(crate) fn recall_line(&mut self, line: IdLine, now: Now) {
        // After lost power the log may be shorter than the files say.
        let end = if line.chapter.is_none() { self.end_of(LogId::OWN) } else { line.covered };
        let Some(once) = &mut self.once else { return };
        for id in line.ids.iter() {
            once.remember_from(*id, line.wall, now);
        }
        once.mark_recalled();
        if let Some(files) = &mut once.files {
            files.covered.insert(line.chapter, line.covered.min(end));
        }
        if line.chapter.is_some() && !line.ids.is_empty() {
            once.ends.insert(line.chapter, line.covered.seq);
        }
    }

    /// The search for the ids that a log has and the files lack. `None` without the policy.
    pub(crate) fn search_ids(&self, source: Source, now: Now) -> Option<Search> {
        let once = self.once.as_ref()?;
        let covered = once.files.as_ref().and_then(|files| files.covered.get(&source)).copied();
        Some(Search { covered, since: now.wall.saturating_sub(once.window), ids_max: once.ids_max })
    }

    /// Takes the result of that search, in place of an earlier one.
    pub(crate) fn recall_log(&mut self, source: Source, noted: VecDeque<Noted>, now: Now) {
        if let Some(once) = &mut self.once {
            for files in once.files.iter_mut() {
                files.ids.remove(&source);
            }
            once.recall(source, noted, now);
        }
    }

    /// `None` if no policy marks the topic's messages.
    pub fn dedup_stats(&self, now: Now) -> Option<DedupStats> {
        let [without_key, without_id] = self.limits.unmarked;
        let stats = DedupStats { without_key, without_id, ..DedupStats::default() };
        let Some(once) = &self.once else { return self.limits.extractor.as_ref().map(|_| stats) };
        let first = once.sets.front().filter(|_| once.is_cut);
        let window =
            first.map_or(once.window, |set| (mono(now) - set.times.0).clamp(0, once.window));
        Some(DedupStats {
            repeats: once.repeats,
            ids: once.sets.iter().map(|set| set.ids.len() as u64).sum(),
            window: Duration::from_nanos(window.unsigned_abs()),
            is_cut: window < once.window,
            ..stats
        })
    }
}
