//! Writing dedup ids to the topic's id files, and reading them back from files and logs at a start.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use grapevine_storage::{ChapterName, Disk, IdLine, Log, Position};

use super::retries::StoredMeanwhile;
use super::{Dedup, RecordId, Source, ids_from};
use crate::Now;
use crate::topic::gauge::first_at;

/// The ids that are not in the files yet.
#[derive(Debug, Default)]
pub(super) struct UnsavedIds {
    ids: BTreeMap<Source, VecDeque<RecordId>>,
    /// For each log, the position below which every id is in the files or is not needed there.
    covered: BTreeMap<Source, Position>,
    /// Whether `covered` must be written to the files even if it has not moved.
    is_new: bool,
    /// Ids of other nodes whose messages are being synced, and those that may be written.
    foreign: Vec<IdLine>,
    safe_foreign: Vec<IdLine>,
}

impl UnsavedIds {
    /// The state for new files, which need no ids from before `log_ends`.
    pub(super) fn starting_at(log_ends: BTreeMap<Source, Position>) -> Self {
        Self { covered: log_ends, is_new: true, ..Self::default() }
    }

    pub(super) fn add(&mut self, source: Source, record: RecordId, ids_max: usize) {
        let unsaved = self.ids.entry(source).or_default();
        unsaved.push_back(record);
        if unsaved.len() > ids_max {
            unsaved.pop_front();
        }
    }

    pub(super) fn add_foreign(&mut self, line: IdLine) {
        self.foreign.push(line);
    }

    pub(super) const fn has_foreign(&self) -> bool {
        !self.foreign.is_empty()
    }

    pub(super) fn release_foreign(&mut self) {
        self.safe_foreign.append(&mut self.foreign);
    }

    /// Takes the ids of one log below `safe`. Returns `None` if the files already cover them.
    fn take_line(
        &mut self,
        source: Source,
        safe: Position,
        meanwhile: &StoredMeanwhile,
        now: Now,
    ) -> Option<IdLine> {
        let covered = self.covered.entry(source).or_default();
        if safe <= *covered && !self.is_new {
            return None;
        }
        *covered = safe.max(*covered);
        let unsaved = self.ids.entry(source).or_default();
        let count = unsaved.partition_point(|record| record.seq < covered.seq);
        let records = Vec::from_iter(unsaved.drain(..count));
        Some(IdLine {
            chapter: source,
            covered: if covered.seq == u64::MAX { Position::default() } else { *covered },
            wall: records.iter().map(|record| record.wall).max().unwrap_or(now.wall),
            ids: records.iter().map(|record| record.id).collect(),
            retries: meanwhile.among(&records),
        })
    }
}

impl Dedup {
    /// Takes the ids that may go into the files, and forgets the logs that have left the topic.
    ///
    /// `safe` has, for each log of the topic, the position below which all messages are synced or
    /// finished. A chapter that `is_awaited` has no such position, but still counts as present.
    pub(crate) fn take_safe_ids(
        &mut self,
        mut safe: BTreeMap<Source, Position>,
        is_awaited: impl Fn(ChapterName) -> bool,
        now: Now,
    ) -> Vec<IdLine> {
        self.expire(now);
        let is_there =
            |source: &Source| safe.contains_key(source) || source.is_some_and(&is_awaited);
        self.ends.retain(|source, _| is_there(source));
        let Some(files) = &mut self.files else { return Vec::new() };
        files.covered.retain(|source, _| is_there(source));
        // A chapter that has left the topic is finished, or another node has it.
        let gone = Vec::from_iter(files.ids.keys().copied().filter(|source| !is_there(source)));
        for &source in &gone {
            safe.insert(source, Position { seq: u64::MAX, offset: 0 });
        }
        // The files count these lines as the own log's, so they repeat how far that is covered.
        let covered = files.covered.get(&None).copied().unwrap_or_default();
        let foreign = std::mem::take(&mut files.safe_foreign).into_iter();
        let mut lines = Vec::from_iter(foreign.map(|line| IdLine { covered, ..line }));
        for (source, safe) in safe {
            lines.extend(files.take_line(source, safe, &self.meanwhile, now));
        }
        // If such a chapter returns, its log is searched again.
        files.covered.retain(|source, _| !gone.contains(source));
        files.is_new = false;
        files.ids.retain(|_, unsaved| !unsaved.is_empty());
        lines
    }

    /// Whether retries were stored since the last call. The logs do not have all that is known of
    /// them, so they should not wait for the next regular sync before they go into the files.
    pub(crate) fn take_has_new_retries(&mut self) -> bool {
        self.meanwhile.take_has_new()
    }

    /// Prepares to read the id files that the last process wrote.
    pub(crate) fn begin_recall(&mut self) {
        self.files = Some(UnsavedIds::default());
    }

    /// Remembers the ids in one line of the files. `log_end` is where the line's log ends, if that
    /// is known.
    pub(crate) fn recall_line(&mut self, line: &IdLine, log_end: Option<Position>, now: Now) {
        for id in &line.ids {
            self.recall_id(*id, line.wall, now);
        }
        self.mark_recalled();
        for retries in &line.retries {
            self.meanwhile.add(retries, false);
        }
        if let Some(files) = &mut self.files {
            // After a power failure the log may be shorter than the files say.
            let covered = log_end.map_or(line.covered, |end| line.covered.min(end));
            files.covered.insert(line.chapter, covered);
        }
        if line.chapter.is_some() && !line.ids.is_empty() {
            self.ends.insert(line.chapter, line.covered.seq);
        }
    }

    /// Remembers the ids in a log from `first` on, after they were forgotten.
    pub(crate) fn recall_again<D: Disk>(
        &mut self,
        source: Source,
        log: &mut Log<D>,
        first: Position,
        now: Now,
    ) -> io::Result<()> {
        let records = ids_from(log, first, self.ids_max)?;
        if let Some(files) = &mut self.files {
            files.covered.insert(source, first);
        }
        self.recall(source, records, now);
        Ok(())
    }

    /// Prepares a search for the ids that are in a log but not in the files.
    pub(crate) fn search(&self, source: Source, now: Now) -> Search {
        let covered = self.files.as_ref().and_then(|files| files.covered.get(&source)).copied();
        let since = self.clock_steps.uncorrected(now.wall.saturating_sub(self.window));
        Search { covered, since, ids_max: self.ids_max }
    }

    /// Remembers the result of that search, which replaces any earlier result for the log.
    pub(crate) fn recall_log(&mut self, source: Source, records: VecDeque<RecordId>, now: Now) {
        if let Some(files) = &mut self.files {
            files.ids.remove(&source);
        }
        self.recall(source, records, now);
    }
}

/// A search for ids in one log. It can run without the topic's lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    covered: Option<Position>,
    /// The wall time at which the window begins.
    since: i64,
    ids_max: usize,
}

impl Search {
    pub(crate) fn run<D: Disk>(self, log: &mut Log<D>) -> io::Result<VecDeque<RecordId>> {
        let mut firsts = log.segments().into_iter().map(|segment| segment.first).rev();
        let is_old = |first: &Position| {
            first_at(log, *first, &mut None).is_some_and(|it| it.timestamp < self.since)
        };
        let from = self.covered.or_else(|| firsts.find(is_old)).unwrap_or_default();
        ids_from(log, from, self.ids_max)
    }
}
