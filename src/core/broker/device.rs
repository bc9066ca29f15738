//! Syncing a topic's logs to the device.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use grapevine_storage::{Disk, Lock, LogId, Synced, Syncing};

use crate::{FileTask, Notice, StoredTopic, TopicOwner};

impl<D: Disk> StoredTopic<D> {
    /// Counts appended messages. Returns how many there are since the last background sync.
    pub fn appended(&self, messages: u64) -> u64 {
        self.unsynced.fetch_add(messages, Ordering::Relaxed) + messages
    }

    /// The number of messages appended since the last background sync.
    pub fn unsynced_messages(&self) -> u64 {
        self.unsynced.load(Ordering::Relaxed)
    }

    /// Runs the background sync of `--durability=os`. Returns `None` if there was nothing to sync.
    pub fn sync_now(&self, owner: &dyn TopicOwner) -> Option<io::Result<()>> {
        let count = self.unsynced.swap(0, Ordering::Relaxed);
        let synced = (count > 0).then(|| self.sync_logs(owner).and_then(|()| self.sync_names()))?;
        if synced.is_err() {
            self.appended(count); // the next sync tries again
        }
        Some(synced)
    }

    /// Syncs all logs. If one fails, the others are still synced.
    pub(crate) fn sync_logs(&self, owner: &dyn TopicOwner) -> io::Result<()> {
        let log_ids = self.lock().log_ids();
        log_ids.into_iter().map(|log_id| self.sync(log_id, owner)).fold(Ok(()), Result::and)
    }

    /// The lock that serialises the syncs of a log.
    pub(crate) fn device(&self, log_id: LogId) -> Arc<Lock<()>> {
        self.lock().log_mut(log_id).map(|log| Arc::clone(&log.device)).unwrap_or_default()
    }

    /// Syncs everything that was written to a log. If that fails, the data that may be lost is
    /// rewritten at once, and the log accepts no messages until the rewrite succeeds.
    ///
    /// # Errors
    ///
    /// The sync fails.
    pub fn sync(&self, log_id: LogId, owner: &dyn TopicOwner) -> io::Result<()> {
        let device = self.device(log_id);
        let _one_at_a_time = device.lock();
        let begun = {
            let mut core = self.lock();
            let is_awaited = self.options.is_fsync && !log_id.is_compacted() && !core.is_exiting();
            if let Some(log) = core.log_mut(log_id).filter(|_| is_awaited) {
                log.records.preallocate();
            }
            core.begin_sync(log_id)
        };
        let Some(syncing) = begun? else { return Ok(()) };
        self.end_sync(log_id, syncing, owner)
    }

    /// The second half of [`sync`](Self::sync), for owners that do other work after
    /// `Topic::begin_sync`. They may have only one sync under way.
    ///
    /// # Errors
    ///
    /// The sync fails.
    pub fn end_sync(
        &self,
        log_id: LogId,
        syncing: Syncing<D>,
        owner: &dyn TopicOwner,
    ) -> io::Result<()> {
        mutant!(
            RetriesFailedSync,
            return self.synced(log_id, self.sync_twice(log_id, syncing), owner)
        );
        self.synced(log_id, syncing.run(), owner)
    }

    fn synced(&self, log_id: LogId, synced: Synced, owner: &dyn TopicOwner) -> io::Result<()> {
        let result = self.lock().log_mut(log_id).map_or(Ok(()), |it| it.records.end_sync(synced));
        if self.is_deleted.load(Ordering::SeqCst) {
            // The files were removed during the sync. They must not be written again: a new topic
            // of this name may have its own files there.
            return Ok(());
        }
        self.report_sync(&result, owner);
        if result.is_err() {
            self.rewrite(log_id, owner);
        }
        result
    }

    /// Implements the planted bug `RetriesFailedSync`.
    fn sync_twice(&self, log_id: LogId, syncing: Syncing<D>) -> Synced {
        let synced = syncing.run();
        let again = self.lock().begin_sync(log_id);
        match again {
            Ok(Some(again)) if !synced.is_ok() => again.run(),
            Ok(_) | Err(_) => synced,
        }
    }

    /// Rewrites the data that failed syncs may have lost.
    pub(crate) fn rewrite_unsynced(&self, owner: &dyn TopicOwner) {
        if self.needs_rewrite.load(Ordering::Relaxed) {
            let log_ids = self.lock().log_ids();
            for log_id in log_ids {
                let device = self.device(log_id);
                let _one_at_a_time = device.lock();
                self.rewrite(log_id, owner);
            }
        }
    }

    fn rewrite(&self, log_id: LogId, owner: &dyn TopicOwner) {
        let rewrite = self.lock().log_mut(log_id).and_then(|it| it.records.begin_rewrite());
        let Some(rewrite) = rewrite else { return };
        let rewritten = rewrite.run();
        let result =
            self.lock().log_mut(log_id).map_or(Ok(()), |it| it.records.end_rewrite(rewritten));
        self.report_sync(&result, owner);
    }

    fn report_sync(&self, result: &io::Result<()>, owner: &dyn TopicOwner) {
        let needs_rewrite = self.lock().needs_rewrite();
        self.needs_rewrite.store(needs_rewrite, Ordering::Relaxed);
        if needs_rewrite {
            self.report_activity();
        }
        // No success is reported while another log still fails.
        if result.is_err() || !needs_rewrite {
            owner.tell(Notice::Tried(FileTask::Sync, result));
        }
        // The topic was deleted meanwhile, so no later sync would end this trouble.
        if self.is_deleted.load(Ordering::SeqCst) {
            owner.tell(Notice::Deleted);
        }
    }
}

/// The results of the latest syncs of a log.
#[derive(Debug, Default)]
pub struct Waited {
    /// Everything below this offset is synced.
    synced: u64,
    /// The last failed sync: the offsets that it covered (exclusive start, inclusive end), and its
    /// error.
    failed: Option<(u64, u64, io::ErrorKind, String)>,
}

impl Waited {
    /// The result for a publish that ends at `offset`, or `None` if it still needs a sync.
    pub fn outcome(&self, offset: u64) -> Option<io::Result<()>> {
        match &self.failed {
            Some((above, up_to, kind, text)) if (above + 1..=*up_to).contains(&offset) => {
                Some(Err(io::Error::new(*kind, text.clone())))
            }
            Some(_) | None => (offset <= self.synced).then_some(Ok(())),
        }
    }

    /// Records the result of a sync. The log ended at `begun` before the sync and at `ended` after
    /// it.
    pub fn ended(&mut self, begun: u64, ended: u64, result: &io::Result<()>) {
        match result {
            Ok(()) => self.synced = begun,
            // Messages written during the sync may be lost as well.
            Err(error) => {
                self.failed = Some((self.synced, ended, error.kind(), error.to_string()));
            }
        }
    }
}
