//! What the owner of a topic's files asks of the topic: sizes, flushes and syncs.

use std::io;

use grapevine_storage::{Batch, Damage, Disk, Log, LogId, Syncing};

use crate::Topic;
use crate::chapters::Purpose;
use crate::topic_log::TopicLog;

impl<D: Disk> Topic<D> {
    pub(crate) const fn own_log(&mut self) -> &mut Log<D> {
        &mut self.logs.own.records
    }

    pub(crate) fn log_mut(&mut self, id: LogId) -> Option<&mut TopicLog<D>> {
        self.logs.get_mut(id)
    }

    /// Turns retention off while the disk is full, and on again afterwards.
    pub(crate) const fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// Keeps the files of finished messages, also without a `retention`.
    pub const fn keep_finished(&mut self) {
        self.keeps_finished = true;
    }

    /// The size of the files that only the hold keeps.
    pub(crate) const fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// The size of the topic's message files in bytes. This does no I/O.
    pub fn disk_bytes(&self) -> u64 {
        let segments = self.logs.iter().flat_map(|(_, log)| log.records.segments());
        segments.map(|segment| segment.bytes).sum()
    }

    /// Writes what is only in memory (`--durability=memory`).
    ///
    /// # Errors
    ///
    /// When the log cannot be written.
    pub fn flush(&mut self) -> io::Result<()> {
        self.logs.iter_mut().map(|(_, log)| log.records.flush()).fold(Ok(()), Result::and)
    }

    /// Whether storing this batch takes disk space.
    pub fn needs_disk(&self, batch: &Batch) -> bool {
        let written = self.chapters.open_for(Purpose::Publishes).and_then(|id| self.logs.get(id));
        written.unwrap_or(&self.logs.own).records.needs_disk(batch)
    }

    /// Lets the next checkpoint remove the last segments too, if everything in them is finished.
    /// This is meant for a topic that has long been quiet, or a full disk.
    pub fn give_up_last(&mut self) {
        for (_, log) in self.logs.iter_mut() {
            log.records.give_up_last();
        }
    }

    /// The same, but small ones stay. Returns whether there are any.
    pub(crate) fn give_up_last_unless_small(&mut self) -> bool {
        let mut has_small = false;
        for (_, log) in self.logs.iter_mut() {
            has_small |= log.records.give_up_last_unless_small();
        }
        has_small
    }

    /// Releases file handles and buffers.
    pub fn rest(&mut self) {
        for (_, log) in self.logs.iter_mut() {
            log.records.go_idle();
        }
    }

    /// Damage found while reading since the last call.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        self.logs.iter_mut().flat_map(|(_, log)| log.records.take_damage()).collect()
    }

    /// See [`Log::begin_sync`]. It also returns `None` if there is no such log.
    ///
    /// # Errors
    ///
    /// The error of an earlier sync, until its range has been written again.
    pub fn begin_sync(&mut self, log_id: LogId) -> io::Result<Option<Syncing<D>>> {
        self.logs.get_mut(log_id).map_or(Ok(None), |log| log.records.begin_sync())
    }

    /// Syncs a log in a single call, without releasing the topic in between.
    #[cfg(test)]
    pub(crate) fn sync(&mut self, log_id: LogId) -> io::Result<()> {
        self.logs.get_mut(log_id).map_or(Ok(()), |log| log.records.sync())
    }

    /// Whether a failed sync left data that must be written again.
    pub fn needs_rewrite(&self) -> bool {
        self.logs.iter().any(|(_, log)| log.records.needs_rewrite())
    }

    pub(crate) fn log_ids(&self) -> Vec<LogId> {
        self.logs.iter().map(|(id, _)| id).collect()
    }
}
