//! The regular work on a topic.

use std::sync::Arc;

use super::Topic;

impl Topic {
    /// Measures the queues if the topic `has_worked`, or until its rates are 0. May read files.
    pub(crate) fn measure(self: &Arc<Self>, has_worked: bool) {
        let now = self.now();
        let is_still = self.gauges.log_blocked_keys(&self.name, now.mono);
        if is_still && !has_worked {
            return;
        }
        let gauges = self.core.lock().gauges(now);
        if has_worked {
            self.metrics.update(&mut self.core.lock(), now);
        }
        let is_replicated = self.replication.wants_replicas();
        self.gauges.update(gauges, is_replicated, self.dead_letters().oldest(), now.mono);
    }

    /// The regular round: writes a checkpoint, and compacts old messages.
    ///
    /// `lacks_space`: the disk is full, so all finished data must go. Returns whether the topic
    /// needs the next round even if nothing happens until then.
    pub(crate) fn round(self: &Arc<Self>, lacks_space: bool) -> bool {
        if self.core.look_ahead(self.now()) {
            // This sets the timer for the delays that were found.
            self.with(|_, _, _| ());
        }
        let has_worked = self.core.round(lacks_space, self.now(), &self.owner()).is_some();
        let is_compacting = self.compact_chapters(has_worked);
        self.measure(has_worked);
        if has_worked {
            self.keys.log_warnings(&self.name, || self.core.lock().dedup_stats(self.now()));
        }
        let lacks_sync = !self.registry.is_fsync() && self.core.unsynced_messages() > 0;
        is_compacting
            || lacks_sync
            || !self.core.is_idle()
            || !self.gauges.is_settled()
            || self.dead_letters().has_outgoing()
    }

    /// The step of a round that concerns chapters. `has_worked`: the checkpoint had something to
    /// do. Returns whether the compaction needs another round.
    fn compact_chapters(self: &Arc<Self>, has_worked: bool) -> bool {
        if !self.replication.flags().is_replicated() {
            return false;
        }
        let handle = || self.registry.executor().replication_handle(self, self.now());
        let is_busy = self.storage().waits_for_backups()
            || self.core.compact_chapters(&mut handle(), &self.owner());
        if is_busy || has_worked {
            self.note_updates();
        }
        is_busy || self.core.lock().is_compacting()
    }
}
