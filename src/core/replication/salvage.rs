//! Gives the good records behind a hole in a log back to the cluster.
//!
//! A start ends such a log before the hole, because a replica grows only at its end, and sets the
//! rest aside. Once another node has filled the hole, the rest goes back into the log. If none can,
//! the rest becomes a new chapter. The old one still lacks the hole's records and does not call
//! them finished, so a node that returns with them has them delivered. Skipping the hole in place
//! would call its records finished, although an absent node may have them.
//!
//! The salvaged records are not finished in the old chapter either. So their files are kept until
//! that is removed: they repair a replica that has the same records damaged, which would otherwise
//! report them as lost.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use grapevine_hooks::mutant;
use grapevine_storage::{
    Batch, CHAPTER_STATE_FILE, Disk, FoundLog, Log, Position, Ranges, Salvage, Span,
    readable_records,
};

use crate::chapter::{Chapter, ChapterState, Term};

/// Bytes of records that are appended to the new chapter at a time.
const BATCH_BYTES: usize = 256 * 1024;

impl ChapterState {
    /// Prepares the log of this chapter at a start: see
    /// [`FoundLog::set_aside_behind_hole`]. Returns whether it had a hole.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn set_aside_behind_hole<D: Disk>(&self, disk: &D, found: &FoundLog) -> io::Result<bool> {
        mutant!(SkipsHoleCheckOnStart, return Ok(false));
        if self.replica_nodes.len() <= 1
            && !self.lacks_channels()
            && !found.has_file_without_header()
        {
            return Ok(false); // no other node can fill a hole, so readers skip it
        }
        found.set_aside_behind_hole(disk, |from, until| self.needs_any(from, until))
    }
}

/// The files that a [`SalvageJob`] works on.
pub trait SalvageFiles {
    /// The kind of disk.
    type Disk: Disk;

    /// The folder of a chapter.
    ///
    /// # Errors
    ///
    /// It cannot be used.
    fn disk(&mut self, chapter: &Chapter) -> io::Result<Self::Disk>;

    /// Appends the bytes of a span to a chapter's log, which must reach `end`. Returns its new end.
    ///
    /// # Errors
    ///
    /// The disk's error.
    fn append(&mut self, to: &Chapter, end: Position, _: Span, _: &[u8]) -> io::Result<Position>;

    /// Makes the log of a chapter durable.
    ///
    /// # Errors
    ///
    /// The disk's error.
    fn sync(&mut self, chapter: &Chapter) -> io::Result<()>;

    /// Creates the durable folder of a new chapter, and opens its log.
    ///
    /// # Errors
    ///
    /// The disk's error.
    fn create(&mut self, chapter: &Chapter) -> io::Result<Log<Self::Disk>>;

    /// Removes a new chapter that could not be written whole.
    fn discard(&mut self, chapter: &Chapter);
}

/// Work on the records that were set aside from the log of a chapter.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SalvageJob {
    chapter: Chapter,
    state: ChapterState,
    /// Where the log ends.
    end: Position,
    /// The new chapter for records that do not continue the log. `None`: they wait.
    new: Option<Chapter>,
    /// Whether the job is for the whole log, because it has diverged from another replica.
    is_diverged: bool,
}

/// The result of a [`SalvageJob`].
#[derive(Debug)]
pub struct Salvaged {
    /// Where the log of the chapter ends now.
    pub end: Position,
    /// What became of the records that did not continue it.
    pub rest: io::Result<SalvageRest>,
    /// See [`SalvageJob::is_diverged`].
    pub was_diverged: bool,
}

/// What became of the records that were set aside, and did not continue their log.
#[derive(Debug)]
pub enum SalvageRest {
    /// No channel needs any, and their files are gone.
    Nothing,
    /// They wait for another node to fill the hole.
    Waiting,
    /// They are a new chapter. Their old files only serve repairs from now on.
    Moved {
        /// The new chapter.
        chapter: Chapter,
        /// Its state, which is saved.
        state: Box<ChapterState>,
        /// Where its log ends.
        end: Position,
    },
}

impl SalvageJob {
    pub(crate) const fn new(
        chapter: Chapter,
        state: ChapterState,
        end: Position,
        new: Option<Chapter>,
    ) -> Self {
        Self { chapter, state, end, new, is_diverged: false }
    }

    /// The job that copies all records of a chapter into `new`, for all channels that still exist.
    pub(crate) fn for_diverged(chapter: Chapter, mut state: ChapterState, new: Chapter) -> Self {
        state.channels.retain(|reader, _| reader.channel().is_some());
        let is_deleted = |done: &Ranges| *done == Ranges::all();
        for done in state.channels.values_mut().filter(|done| !is_deleted(done)) {
            *done = Ranges::new();
        }
        state.is_deleted = false;
        Self { chapter, state, end: Position::default(), new: Some(new), is_diverged: true }
    }

    /// Whether the job moves the whole log. No topic may write to it meanwhile.
    pub const fn is_diverged(&self) -> bool {
        self.is_diverged
    }

    /// The chapter whose log has the hole.
    pub const fn chapter(&self) -> &Chapter {
        &self.chapter
    }

    /// Does the work. After a crash at any point, each record is in at least one place.
    pub fn run(&self, files: &mut impl SalvageFiles) -> Salvaged {
        let mut end = self.end;
        let rest = match self.new.as_ref().filter(|_| self.is_diverged) {
            Some(new) => self.move_all(files, new),
            None => self.salvage(files, &mut end),
        };
        Salvaged { end, rest, was_diverged: self.is_diverged }
    }

    fn move_all(&self, files: &mut impl SalvageFiles, new: &Chapter) -> io::Result<SalvageRest> {
        let Some(all) = Salvage::with_log(files.disk(&self.chapter)?)? else {
            return Ok(SalvageRest::Nothing);
        };
        let moved = files.create(new).and_then(|log| self.copy(&all, &Ranges::new(), new, log));
        moved.inspect_err(|_| files.discard(new))
    }

    /// Moves `end` only over records that are durable.
    fn salvage(
        &self,
        files: &mut impl SalvageFiles,
        end: &mut Position,
    ) -> io::Result<SalvageRest> {
        let Some(salvage) = Salvage::find(files.disk(&self.chapter)?)? else {
            return Ok(SalvageRest::Nothing);
        };
        let mut restored = *end;
        salvage.restore(&mut restored, &mut |after, span, bytes| {
            files.append(&self.chapter, after, span, bytes)
        })?;
        // This also covers records from other nodes, which replace those that were set aside.
        files.sync(&self.chapter)?;
        *end = restored;
        // Another node may have sent its damage where good records were set aside here.
        let in_log = readable_records(&files.disk(&self.chapter)?)?;
        let mut is_needed = false;
        salvage.records(&mut |_, seqs| {
            is_needed |= self.needs(&seqs, &in_log);
            Ok(())
        })?;
        let rest = match &self.new {
            _ if !is_needed => SalvageRest::Nothing,
            None => return Ok(SalvageRest::Waiting),
            Some(new) => {
                let moved =
                    files.create(new).and_then(|log| self.copy(&salvage, &in_log, new, log));
                moved.inspect_err(|_| files.discard(new))?
            }
        };
        let is_moved = matches!(rest, SalvageRest::Moved { .. });
        // If that fails, the next start finds the files again, which only causes duplicates.
        drop(if is_moved { salvage.keep() } else { salvage.remove() });
        Ok(rest)
    }

    /// Whether a channel may need the record with one of `seqs`, and the log lacks it.
    fn needs(&self, seqs: &Range<u64>, in_log: &Ranges) -> bool {
        let from = in_log.first_missing(seqs.start);
        from < seqs.end && self.state.first_needed(from, seqs.end) < seqs.end
    }

    /// Writes the needed records into the log of chapter `new`, and then its state.
    fn copy<D: Disk>(
        &self,
        salvage: &Salvage<D>,
        in_log: &Ranges,
        new: &Chapter,
        mut log: Log<D>,
    ) -> io::Result<SalvageRest> {
        let names = self.state.channels.keys();
        let mut channels = BTreeMap::from_iter(names.map(|name| (name.clone(), Ranges::new())));
        let mut batch = Batch::new();
        salvage.records(&mut |record, seqs| {
            if !self.needs(&seqs, in_log) {
                return Ok(());
            }
            let new_seq = log.end().seq + batch.len() as u64;
            for (old, new) in self.state.channels.values().zip(channels.values_mut()) {
                if old.first_missing(in_log.first_missing(seqs.start)) >= seqs.end {
                    new.insert(new_seq, new_seq + 1);
                }
            }
            batch.push_message(&record.message());
            if batch.bytes() >= BATCH_BYTES {
                log.append(&mut std::mem::take(&mut batch), 0, 0, 0)?;
            }
            Ok(())
        })?;
        log.append(&mut batch, 0, 0, 0)?;
        if let Some(syncing) = log.begin_sync()? {
            log.end_sync(syncing.run())?;
        }
        let state = ChapterState {
            channels,
            began_as_backlog: self.state.began_as_backlog,
            replica_nodes: [new.writer].into(),
            term: Term { number: 0, primary: new.writer, epoch: new.epoch },
            factor: self.state.factor,
            is_deleted: false,
        };
        log.disk().replace(CHAPTER_STATE_FILE, &state.encode(), true)?;
        Ok(SalvageRest::Moved { chapter: new.clone(), state: Box::new(state), end: log.end() })
    }
}
