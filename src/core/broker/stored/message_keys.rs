//! The file work of the policies `once` and `in_order`.

use std::io;

use grapevine_storage::{ChapterName, Disk, DryDisk, IdFiles, Log};

use super::StoredTopic;
use crate::dedup::Dedup;
use crate::{Now, TopicOwner, Wakes};

impl<D: Disk> StoredTopic<D> {
    /// Reads the ids of the last process. Call it at a start, after the policies are set.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn recall_ids(&self, now: Now) -> io::Result<()> {
        let mut files = self.files.lock();
        let mut core = self.lock();
        core.begin_recall();
        files.ids.read(&mut |line| core.recall_line(&line, now))?;
        core.recall_own_log(now)
    }

    /// Whether [`found_chapter`](Self::found_chapter) has anything to do.
    pub fn awaits_chapters(&self) -> bool {
        let core = self.lock();
        core.has_once() || core.is_ordered()
    }

    /// Notes at a start that the last process was the primary of a chapter. Its dedup ids take
    /// effect at once, and channels with `in_order` wait for it.
    ///
    /// # Errors
    ///
    /// Its log cannot be read.
    pub fn found_chapter(&self, name: ChapterName, disk: D, now: Now) -> io::Result<()> {
        self.lock().await_chapter(name);
        if !self.lock().has_once() {
            return Ok(());
        }
        self.recall_chapter(name, &mut Log::open(DryDisk(disk), self.options.log.clone())?.0, now)
    }

    pub(super) fn recall_chapter<E: Disk>(
        &self,
        name: ChapterName,
        log: &mut Log<E>,
        now: Now,
    ) -> io::Result<()> {
        let search = self.lock().dedup_mut().map(|dedup| dedup.search(Some(name), now));
        let Some(search) = search else { return Ok(()) };
        let records = search.run(log)?;
        if let Some(dedup) = self.lock().dedup_mut() {
            dedup.recall_log(Some(name), records, now);
        }
        Ok(())
    }

    /// Syncs the logs if they have new retries, so that the next checkpoint may save these.
    pub(super) fn sync_new_retries(&self, owner: &dyn TopicOwner) {
        if self.lock().dedup_mut().is_some_and(Dedup::take_has_new_retries) {
            self.sync_now(owner);
        }
    }

    /// Writes new ids to the id files. This must happen before their segments are removed.
    pub(super) fn save_ids(&self, files: &mut IdFiles<D>, now: Now) -> io::Result<()> {
        let mut core = self.lock();
        let is_void = core.take_void_ids();
        if self.compacted.is_none() || !is_void && !core.has_once() {
            return Ok(());
        }
        let lines = core.safe_ids(now);
        let window = core.settings().clock_steps.with_skipped_time(core.dedup_window(), now);
        let ids_max = core.ids_max();
        drop(core);
        if is_void {
            files.forget();
        }
        let written = files.write(lines, window, ids_max, now.wall, self.options.is_fsync);
        if written.is_err() {
            self.touch(); // the next round tries again
        }
        written
    }

    /// See [`Topic::sweep_key_queues`](crate::Topic::sweep_key_queues).
    pub(super) fn sweep_key_queues(&self, now: Now) {
        let mut core = self.lock();
        let mut wakes = Wakes::default();
        core.sweep_key_queues(now);
        core.wake_for_free_keys(&mut wakes);
        drop(core);
        wakes.wake();
    }
}
