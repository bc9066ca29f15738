//! A replica of a chapter whose primary is another node. It is only a log, without channels.

use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_storage::{Disk, FoundLog, Lock, Log, LogOptions, Position, Span};

/// The log of a replica, behind a lock that is held only briefly.
///
/// A process opens each log once, and then passes it between this type and a topic. Opening it
/// again would mistake damage at its end for a torn write, and truncate it.
pub struct ReplicaLog<D: Disk> {
    /// `None` once a topic has taken it.
    log: Lock<Option<Log<D>>>,
    /// This lock is held from the start of a sync until the log has its result, because the
    /// operating system reports a failure only once.
    device: Lock<()>,
    /// Whether records were written since the last sync.
    is_unsynced: AtomicBool,
}

impl<D: Disk> ReplicaLog<D> {
    /// Opens the log on this disk, or creates an empty one. The log ends at its last record, and
    /// other nodes supply the rest.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn open(disk: D, options: LogOptions) -> io::Result<Self> {
        let found = FoundLog::read(&disk)?;
        Self::open_found(disk, options, found)
    }

    /// The same for files that have not changed since they were `found`.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn open_found(disk: D, options: LogOptions, found: FoundLog) -> io::Result<Self> {
        let (log, recovery) = Log::open_found(disk.clone(), options.clone(), found);
        // A power failure left an empty file. Opening has removed it, but this log would continue
        // after it, so open the log again.
        Ok(Self::new(if recovery.emptied.is_some() { Log::open(disk, options)?.0 } else { log }))
    }

    /// Wraps a log whose records are all synced.
    pub fn new(mut log: Log<D>) -> Self {
        log.set_replicated(true);
        log.go_idle();
        let is_unsynced = AtomicBool::new(false);
        Self { log: Lock::new(Some(log)), device: Lock::new(()), is_unsynced }
    }

    /// Syncs the log and takes it out, for a topic.
    ///
    /// # Errors
    ///
    /// The sync fails, or the log was already taken.
    pub fn take_log(&self) -> io::Result<Log<D>> {
        if self.must_sync() {
            self.sync()?;
        }
        let _no_sync = self.device.lock();
        let mut log = self.log.lock().take().ok_or(io::ErrorKind::NotFound)?;
        // A late channel may need finished records whose file is still there.
        log.reopen_released();
        Ok(log)
    }

    /// Ends all work on the log, before its files are removed.
    pub fn close(&self) {
        self.log.lock().take();
    }

    /// Runs `work` on the log, under its lock.
    ///
    /// # Errors
    ///
    /// `work` fails, or a topic has taken the log.
    pub fn with_log<R>(&self, work: impl FnOnce(&mut Log<D>) -> io::Result<R>) -> io::Result<R> {
        work(self.log.lock().as_mut().ok_or(io::ErrorKind::NotFound)?)
    }

    /// Where the log ends.
    pub fn end(&self) -> Position {
        self.log.lock().as_ref().map(Log::end).unwrap_or_default()
    }

    /// The latest publish time in the last segment, in Unix nanoseconds, or 0 if there is no
    /// record.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn last_published(&self) -> io::Result<i64> {
        self.with_log(|log| {
            let mut filled = log.segments().into_iter().filter(|it| it.first < it.end);
            let first = filled.next_back().map_or(log.end(), |segment| segment.first);
            let mut last = 0;
            log.read(first, u64::MAX, &mut |record| {
                last = record.timestamp.max(last);
                ControlFlow::Continue(())
            })?;
            log.go_idle();
            Ok(last)
        })
    }

    /// Appends records from another replica. Returns the new end of the log.
    ///
    /// # Errors
    ///
    /// The log ends before `after`, because an earlier write has failed; or as
    /// [`Log::append_span`].
    pub fn write(&self, after: Position, span: Span, bytes: &[u8]) -> io::Result<Position> {
        self.with_log(|log| {
            must_reach(log.end(), after)?;
            log.append_span(span, bytes)?;
            self.is_unsynced.store(true, Ordering::Relaxed);
            Ok(log.end())
        })
    }

    /// Whether a sync is due, because there are new records or an earlier sync has failed. After a
    /// failure, the log accepts no records until the next [`sync`](Self::sync).
    pub fn must_sync(&self) -> bool {
        self.is_unsynced.load(Ordering::Relaxed) || self.needs_rewrite()
    }

    /// Whether a sync has failed and its records have not been rewritten yet.
    pub fn needs_rewrite(&self) -> bool {
        self.log.lock().as_ref().is_some_and(Log::needs_rewrite)
    }

    /// See [`Log::preallocate`].
    pub fn preallocate(&self) {
        if let Some(log) = self.log.lock().as_mut() {
            log.preallocate();
        }
    }

    /// See [`Log::queue_sync`].
    pub fn queue_sync(&self) -> bool {
        self.log.lock().as_ref().is_some_and(Log::queue_sync)
    }

    /// Syncs the records to the device. After a failure, it rewrites those that may be lost.
    ///
    /// # Errors
    ///
    /// The device's error. Nothing written since the last good sync counts as stored.
    pub fn sync(&self) -> io::Result<()> {
        let _one_at_a_time = self.device.lock();
        self.rewrite_unsynced()?;
        self.is_unsynced.store(false, Ordering::Relaxed);
        let syncing = self.log.lock().as_mut().map_or(Ok(None), Log::begin_sync)?;
        let Some(syncing) = syncing else { return Ok(()) };
        let synced = syncing.run();
        let result = self.with_log(|log| log.end_sync(synced));
        if result.is_err() {
            self.is_unsynced.store(true, Ordering::Relaxed);
            drop(self.rewrite_unsynced()); // the next sync tries again
        }
        result
    }

    fn rewrite_unsynced(&self) -> io::Result<()> {
        let rewrite = self.log.lock().as_mut().and_then(Log::begin_rewrite);
        let Some(rewrite) = rewrite else { return Ok(()) };
        let rewritten = rewrite.run();
        self.with_log(|log| log.end_rewrite(rewritten))
    }

    /// Saves the next start from reading a large last segment, or the zeros at its end. Call it at
    /// the end of a stop.
    pub fn write_end_mark(&self) {
        let wants_mark = self.log.lock().as_mut().is_some_and(|log| {
            log.end_preallocation();
            log.wants_end_mark()
        });
        if wants_mark && self.sync().is_ok() {
            // If this fails, the next start only takes longer.
            drop(self.with_log(Log::write_end_mark));
        }
    }

    /// Lets a finished last file go unless it is small. Returns whether there is a small one.
    pub fn give_up_last_unless_small(&self, seq: u64) -> bool {
        let mut log = self.log.lock();
        log.as_mut().is_some_and(|log| seq >= log.end().seq && log.give_up_last_unless_small())
    }

    /// Removes the files that contain only records before `seq`. If there are any, it calls
    /// `before` first. A small last file goes only with `includes_last`. Records may be written
    /// meanwhile.
    ///
    /// # Errors
    ///
    /// `before` fails, or a file cannot be removed.
    pub fn free(
        &self,
        seq: u64,
        includes_last: bool,
        before: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let (disk, names) = self.with_log(|log| {
            if includes_last && seq >= log.end().seq {
                log.give_up_last();
            }
            Ok((log.disk().clone(), log.release_before(seq)))
        })?;
        if names.is_empty() {
            return Ok(());
        }
        before()?;
        for name in &names {
            disk.remove(name)?;
        }
        Ok(())
    }
}

/// Fails if a log ends before `after`: the next records would leave a hole.
pub(crate) fn must_reach(end: Position, after: Position) -> io::Result<()> {
    if end < after {
        Err(io::Error::other("an earlier write to this replica has failed"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use grapevine_storage::{Batch, MemoryDisk, Mode};

    use super::*;

    fn options() -> LogOptions {
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1_000, cache: Arc::default() }
    }

    /// The span and the bytes of each record of a log with ten records.
    fn records() -> Vec<(Span, Vec<u8>)> {
        let mut log = Log::open(MemoryDisk::default(), options()).unwrap().0;
        let mut spans = Vec::new();
        for i in 0..10_u8 {
            let mut batch = Batch::new();
            let mut bytes = Vec::new();
            let end = log.end();
            batch.push(&[i; 100], 0);
            log.append(&mut batch, u64::from(i), 1, 0).unwrap();
            let span = log.read_span(end, 1, &mut bytes).unwrap().unwrap();
            spans.push((span, bytes));
        }
        spans
    }

    #[test]
    fn records_behind_a_failed_write_are_refused() {
        let disk = MemoryDisk::default();
        let replica = ReplicaLog::open(disk.clone(), options()).unwrap();
        let spans = records();
        let write = |i: usize| replica.write(spans[i].0.first, spans[i].0, &spans[i].1);
        write(0).unwrap();
        disk.set_free_space(Some(0));
        write(1).unwrap_err();
        disk.set_free_space(None);
        write(2).unwrap_err();
        assert_eq!(replica.end(), spans[0].0.end);
        for (i, (span, _)) in spans.iter().enumerate().skip(1) {
            assert_eq!(write(i).unwrap(), span.end);
        }
    }

    #[test]
    fn an_empty_file_does_not_count() {
        let disk = MemoryDisk::default();
        disk.append("00000000000000000023.seg", 0, &[0; 45]).unwrap();
        assert_eq!(ReplicaLog::open(disk, options()).unwrap().end(), Position::default());
    }

    #[test]
    fn what_a_failed_sync_may_have_lost_is_written_again() {
        let disk = MemoryDisk::default();
        let replica = ReplicaLog::open(disk.clone(), options()).unwrap();
        for (span, bytes) in records() {
            replica.write(span.first, span, &bytes).unwrap();
        }
        assert!(replica.must_sync());
        disk.set_bad_syncs(true);
        replica.sync().unwrap_err();
        assert!(replica.must_sync());
        disk.set_bad_syncs(false);
        replica.sync().unwrap();
        assert!(!replica.must_sync());
        disk.crash(&mut |_| 0);
        assert_eq!(ReplicaLog::open(disk, options()).unwrap().end(), replica.end());
    }
}
