//! The topic's interface to the policy `once`. [`Dedup`] holds the ids.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::{Batch, ChapterName, Disk, IdLine, LogId, Position, Ranges, Retries};

use crate::dedup::{Dedup, DedupStats, IdSet, LateRepeat, RecordIds, Source};
use crate::{BatchEnd, Now, Role, Topic};

impl<D: Disk> Topic<D> {
    pub(crate) fn set_once(&mut self, window: Option<Duration>) {
        let had_ids = self.dedup.is_some();
        let Some(window) = window else {
            if self.dedup.take().is_some() {
                self.unsaved.set_void_ids(true);
            }
            return;
        };
        let ids_max = self.ids_max();
        let extractor = self.keys.extractor().map(Arc::as_ref);
        let new = || Box::new(Dedup::new(self.settings.clock_steps.clone()));
        self.dedup.get_or_insert_with(new).configure(window, ids_max, extractor);
        if !had_ids {
            self.forget_ids();
        }
    }

    /// Forgets all ids, also those that the logs still have.
    pub fn forget_ids(&mut self) {
        let log_ends = self.sources().map(|(source, id)| (source, self.end_of(id))).collect();
        let Some(dedup) = &mut self.dedup else { return };
        dedup.forget((!self.name.is_ephemeral()).then_some(log_ends));
        self.unsaved.set_void_ids(true);
    }

    /// Forgets the ids of the messages from before the wall time `cutoff`. Ids have no exact time
    /// in memory, so the newer ones are read from the logs again.
    ///
    /// # Errors
    ///
    /// A log cannot be read. Newer ids may be forgotten too then.
    pub fn forget_ids_before(&mut self, cutoff: i64, now: Now) -> io::Result<()> {
        self.forget_ids();
        if !self.has_once() || self.name.is_ephemeral() {
            return Ok(());
        }
        let ends = self.ends_of_older(cutoff, now)?;
        for (source, id) in Vec::from_iter(self.sources()) {
            if let (Some(dedup), Some(log), Some(first)) =
                (&mut self.dedup, self.logs.get_mut(id), ends.get(&id))
            {
                dedup.recall_again(source, &mut log.records, *first, now)?;
            }
        }
        Ok(())
    }

    /// Refuses the ids of messages from before this wall time, when logs or other nodes bring them.
    pub fn refuse_ids_before(&mut self, wall: i64) {
        if let Some(dedup) = &mut self.dedup {
            dedup.set_cleared_at(wall);
        }
    }

    /// Sets since when the latest of the nodes is missing that may bring late messages. Call this
    /// after [`set_gate`](Self::set_gate).
    pub fn set_missing_since(&mut self, since: Option<Moment>) {
        let stores = !matches!(self.gate, crate::Gate::Closed);
        let is_ordered = self.may_be_ordered();
        if let Some(dedup) = &mut self.dedup {
            dedup.set_missing_since(since, stores, is_ordered);
        }
    }

    /// The late messages that have arrived since the last call, and whose retries are stored. There
    /// is a list for each key, newest first. A message may be finished only if all newer ones are.
    pub fn take_late_repeats(&mut self) -> Vec<Vec<LateRepeat>> {
        self.dedup.as_mut().map(|dedup| dedup.take_late_repeats()).unwrap_or_default()
    }

    /// Keeps such messages of a chapter out of replays.
    pub fn exclude_from_replays(&mut self, name: ChapterName, repeats: &Ranges) {
        let log = self.logs.id_of(name).and_then(|id| self.logs.get_mut(id));
        if let Some(chapter) = log.and_then(|log| log.chapter.as_mut()) {
            chapter.add_repeats(repeats);
        }
    }

    /// The logs that publishers have written to.
    fn sources(&self) -> impl Iterator<Item = (Source, LogId)> {
        let all = self.logs.iter().filter(|(id, _)| !id.is_compacted());
        all.map(|(id, log)| (log.chapter.as_ref().map(|chapter| chapter.name), id))
    }

    /// Whether the topic has the policy `once`.
    pub const fn has_once(&self) -> bool {
        self.dedup.is_some()
    }

    /// The ids, for the owner of the topic's files. `None` without the policy.
    pub(crate) fn dedup_mut(&mut self) -> Option<&mut Dedup> {
        self.dedup.as_deref_mut()
    }

    /// All dedup ids, for another node.
    pub fn export_ids(&mut self, now: Now) -> Vec<IdSet> {
        self.dedup.as_mut().map(|dedup| dedup.export(now)).unwrap_or_default()
    }

    /// Remembers the dedup ids of another node.
    pub fn import_ids(&mut self, ids: IdSet, now: Now) {
        if let Some(dedup) = &mut self.dedup {
            dedup.import(ids, now);
        }
    }

    /// What homes have stored while nodes were missing, for another node: at most `count` records
    /// from the message id `first` on.
    pub fn export_retries(&self, first: u64, count: usize) -> Vec<Retries> {
        self.dedup.as_ref().map(|dedup| dedup.export_retries(first, count)).unwrap_or_default()
    }

    /// Remembers such records of another node.
    pub fn import_retries(&mut self, retries: &Retries) {
        if let Some(dedup) = &mut self.dedup {
            dedup.import_retries(retries);
        }
    }

    /// Remembers the dedup ids of records that a replica at this node has got.
    pub fn note_replicated_ids(&mut self, ids: RecordIds, now: Now) {
        if let Some(dedup) = &mut self.dedup {
            dedup.note_replicated(ids, now);
        }
    }

    /// Prepares to save the ids that came in those ways. Returns whether there are any. If so,
    /// sync the topic and its replicas, and then call [`release_ids`](Self::release_ids).
    pub fn begin_saving_ids(&mut self, now: Now) -> bool {
        self.dedup.as_mut().is_some_and(|dedup| dedup.begin_saving_foreign(now))
    }

    /// Lets the next checkpoint write these ids.
    pub fn release_ids(&mut self) {
        if let Some(dedup) = &mut self.dedup {
            dedup.release_foreign();
        }
    }

    /// Whether a batch has nothing but repeats, and so takes no disk space.
    pub fn has_only_repeats(&self, batch: &Batch) -> bool {
        self.dedup.as_ref().is_some_and(|dedup| dedup.has_only_repeats(batch))
    }

    /// Where the messages with known ids end, in each log. A repeat gets `OK` once these are as
    /// durable as a new publish would have to be. An inactive chapter is returned with the id of
    /// the own log, and has no replicas yet.
    pub fn firsts_of_repeats(&self) -> Vec<BatchEnd> {
        mutant!(AcksDuplicateEarly, return Vec::new());
        let ends = self.dedup.iter().flat_map(|dedup| dedup.ends());
        let stored = ends.filter_map(|(&name, &seq)| {
            let Some(found) = name else {
                return Some(BatchEnd { log_id: LogId::OWN, name, end: self.end_of(LogId::OWN) });
            };
            match self.chapter(found) {
                Some((log_id, Role::Primary)) => {
                    Some(BatchEnd { log_id, name, end: self.end_of(log_id) })
                }
                None if self.chapters.is_awaited(found) => {
                    Some(BatchEnd { log_id: LogId::OWN, name, end: Position { seq, offset: 0 } })
                }
                Some(_) | None => None,
            }
        });
        stored.collect()
    }

    /// The seqs of the records in a chapter that have one of `ids`. Finished records may be left
    /// out. Returns `None` if the chapter is not indexed up to `end` yet, in which case call again.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn find_originals(
        &mut self,
        name: ChapterName,
        end: Position,
        ids: &[u128],
    ) -> io::Result<Option<Vec<u64>>> {
        let Some(id) = self.logs.id_of(name) else { return Ok(Some(Vec::new())) };
        let floor = self.floor(id);
        let (Some(dedup), Some(log)) = (&mut self.dedup, self.logs.get_mut(id)) else {
            return Ok(Some(Vec::new()));
        };
        dedup.find_originals(name, &mut log.records, floor..end, ids)
    }

    /// Whether a log is synced up to `end`.
    pub fn is_synced(&self, log_id: LogId, end: Position) -> bool {
        self.logs.get(log_id).is_none_or(|log| log.records.synced() >= end)
    }

    /// Takes the ids whose messages are synced or finished.
    pub(crate) fn safe_ids(&mut self, now: Now) -> Vec<IdLine> {
        let Some(dedup) = &self.dedup else { return Vec::new() };
        // A log without unfinished records needs no index.
        let finished = Vec::from_iter(dedup.indexed().filter(|it| self.unfinished_in(*it) == 0));
        let mut safe = BTreeMap::new();
        for (source, id) in self.sources() {
            let synced = self.logs.get(id).map(|log| log.records.synced()).unwrap_or_default();
            safe.insert(source, synced.max(self.floor(id)));
        }
        let Some(dedup) = &mut self.dedup else { return Vec::new() };
        for name in finished {
            dedup.drop_index(name);
        }
        dedup.take_safe_ids(safe, |name| self.chapters.is_awaited(name), now)
    }

    /// How long the files keep an id. Without the policy they keep none.
    pub(crate) fn dedup_window(&self) -> Duration {
        self.limits.rules().once.unwrap_or_default()
    }

    /// The number of ids beyond which the oldest are forgotten.
    pub(crate) fn ids_max(&self) -> usize {
        self.settings.order.ids_max.max(1)
    }

    /// Returns `true` once after the ids in the topic's files have become invalid.
    pub(crate) fn take_void_ids(&mut self) -> bool {
        self.unsaved.take_void_ids()
    }

    /// Prepares to read the id files at a start. Without the policy, their ids are invalid.
    pub(crate) fn begin_recall(&mut self) {
        self.unsaved.set_void_ids(self.dedup.is_none());
        if let Some(dedup) = &mut self.dedup {
            dedup.begin_recall();
        }
    }

    /// Remembers the ids in one line of the id files.
    pub(crate) fn recall_line(&mut self, line: &IdLine, now: Now) {
        let log_end = line.chapter.is_none().then(|| self.end_of(LogId::OWN));
        if let Some(dedup) = &mut self.dedup {
            dedup.recall_line(line, log_end, now);
        }
    }

    /// Remembers the ids that the own log has and the files lack.
    pub(crate) fn recall_own_log(&mut self, now: Now) -> io::Result<()> {
        let Some(dedup) = &mut self.dedup else { return Ok(()) };
        let records = dedup.search(None, now).run(&mut self.logs.own.records)?;
        dedup.recall_log(None, records, now);
        Ok(())
    }

    /// Returns `None` if no policy gives the topic's messages a key or an id.
    pub fn dedup_stats(&self, now: Now) -> Option<DedupStats> {
        let mut stats = DedupStats {
            without_key: self.keys.without_key(),
            without_id: self.keys.without_id(),
            ..DedupStats::default()
        };
        match &self.dedup {
            Some(dedup) => dedup.fill_stats(&mut stats, now),
            None if self.keys.extractor().is_none() => return None,
            None => {}
        }
        Some(stats)
    }
}
