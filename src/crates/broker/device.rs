//! Syncing a topic's logs to the device.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use grapevine_storage::{Disk, Lock, PartId, Synced, Syncing};

use crate::{FileTask, Notice, StoredTopic, Topic, TopicOwner};

impl<D: Disk> Topic<D> {
    /// See [`Log::begin_sync`](grapevine_storage::Log::begin_sync). `None` also without the part.
    ///
    /// # Errors
    ///
    /// The error of an earlier sync, until its range has been written again.
    pub fn begin_sync(&mut self, part: PartId) -> io::Result<Option<Syncing<D>>> {
        self.parts.get_mut(part).map_or(Ok(None), |part| part.log.begin_sync())
    }

    /// Syncs in one call, during which the owner holds the topic.
    #[cfg(test)]
    pub(crate) fn sync(&mut self, part: PartId) -> io::Result<()> {
        self.parts.get_mut(part).map_or(Ok(()), |part| part.log.sync())
    }

    /// Whether a failed sync left data that must be written again.
    pub fn is_doubtful(&self) -> bool {
        self.parts.iter().any(|(_, part)| part.log.is_doubtful())
    }

    fn part_ids(&self) -> Vec<PartId> {
        self.parts.iter().map(|(id, _)| id).collect()
    }
}

impl<D: Disk> StoredTopic<D> {
    /// Counts appended messages. Returns how many there are since the last background sync.
    pub fn appended(&self, messages: u64) -> u64 {
        self.unsynced.fetch_add(messages, Ordering::Relaxed) + messages
    }

    /// Number of messages since the last background sync.
    pub fn unsynced_messages(&self) -> u64 {
        self.unsynced.load(Ordering::Relaxed)
    }

    /// Background sync of `--durability=os`; `None` if there was nothing to do.
    pub fn sync_now(&self, owner: &dyn TopicOwner) -> Option<io::Result<()>> {
        let count = self.unsynced.swap(0, Ordering::Relaxed);
        let synced = (count > 0).then(|| self.sync_logs(owner).and_then(|()| self.sync_names()))?;
        if synced.is_err() {
            self.appended(count); // the next sync tries again
        }
        Some(synced)
    }

    /// Syncs all parts. One that fails does not keep the others from the device.
    pub(crate) fn sync_logs(&self, owner: &dyn TopicOwner) -> io::Result<()> {
        let parts = self.lock().part_ids();
        parts.into_iter().map(|part| self.sync(part, owner)).fold(Ok(()), Result::and)
    }

    /// The lock for the syncs of a part.
    pub(crate) fn device(&self, part: PartId) -> Arc<Lock<()>> {
        self.lock().parts.get(part).map(|part| Arc::clone(&part.device)).unwrap_or_default()
    }

    /// Syncs everything written to a part. If that fails, writes again at once what may be
    /// lost. Until that succeeds, the log accepts no messages.
    ///
    /// # Errors
    ///
    /// The sync fails.
    pub fn sync(&self, part: PartId, owner: &dyn TopicOwner) -> io::Result<()> {
        let device = self.device(part);
        let _one_at_a_time = device.lock();
        let begun = {
            let mut core = self.lock();
            // Not for logs with replicas: a start finds a hole in them by the length of the file.
            if self.options.is_fsync && part == PartId::OWN && !core.is_exiting {
                core.parts.own.log.preallocate();
            }
            core.begin_sync(part)
        };
        let Some(syncing) = begun? else { return Ok(()) };
        self.end_sync(part, syncing, owner)
    }

    /// The second half of [`sync`](Self::sync), for owners that do other work after
    /// [`Topic::begin_sync`]. They may have only one sync under way.
    ///
    /// # Errors
    ///
    /// The sync fails.
    pub fn end_sync(
        &self,
        part: PartId,
        syncing: Syncing<D>,
        owner: &dyn TopicOwner,
    ) -> io::Result<()> {
        mutant!(RetriesFailedSync, return self.synced(part, self.sync_twice(part, syncing), owner));
        self.synced(part, syncing.run(), owner)
    }

    fn synced(&self, part: PartId, synced: Synced, owner: &dyn TopicOwner) -> io::Result<()> {
        let result = self.lock().parts.get_mut(part).map_or(Ok(()), |it| it.log.end_sync(synced));
        if self.is_deleted.load(Ordering::SeqCst) {
            // The files were removed during the sync. They must not be written again: a new topic
            // of this name may have its own files there.
            return Ok(());
        }
        self.note(&result, owner);
        if result.is_err() {
            self.rewrite(part, owner);
        }
        result
    }

    /// The bug `RetriesFailedSync`.
    #[cfg(feature = "mutants")]
    fn sync_twice(&self, part: PartId, syncing: Syncing<D>) -> Synced {
        let synced = syncing.run();
        let again = self.lock().begin_sync(part);
        match again {
            Ok(Some(again)) if !synced.is_ok() => again.run(),
            Ok(_) | Err(_) => synced,
        }
    }

    /// Writes again what failed syncs may have lost.
    pub(crate) fn mend(&self, owner: &dyn TopicOwner) {
        if self.is_doubtful.load(Ordering::Relaxed) {
            let parts = self.lock().part_ids();
            for part in parts {
                let device = self.device(part);
                let _one_at_a_time = device.lock();
                self.rewrite(part, owner);
            }
        }
    }

    fn rewrite(&self, part: PartId, owner: &dyn TopicOwner) {
        let rewrite = self.lock().parts.get_mut(part).and_then(|it| it.log.begin_rewrite());
        let Some(rewrite) = rewrite else { return };
        let rewritten = rewrite.run();
        let result =
            self.lock().parts.get_mut(part).map_or(Ok(()), |it| it.log.end_rewrite(rewritten));
        self.note(&result, owner);
    }

    fn note(&self, result: &io::Result<()>, owner: &dyn TopicOwner) {
        let is_doubtful = self.lock().is_doubtful();
        self.is_doubtful.store(is_doubtful, Ordering::Relaxed);
        if is_doubtful {
            self.report_activity();
        }
        // No success is reported while another log still fails.
        if result.is_err() || !is_doubtful {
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
    /// The last failed sync: the offsets above which and up to which it failed, and the error.
    failed: Option<(u64, u64, io::ErrorKind, String)>,
}

impl Waited {
    /// The known result for a publish that ends at `offset`; `None`: a sync is needed.
    pub fn outcome(&self, offset: u64) -> Option<io::Result<()>> {
        match &self.failed {
            Some((above, up_to, kind, text)) if (above + 1..=*up_to).contains(&offset) => {
                Some(Err(io::Error::new(*kind, text.clone())))
            }
            Some(_) | None => (offset <= self.synced).then_some(Ok(())),
        }
    }

    /// Records the result of a sync. `begun` and `ended`: the log's end before and after the sync.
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
