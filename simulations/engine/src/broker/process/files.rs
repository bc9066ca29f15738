//! Reads and writes a broker's files: at its start, in rounds, and at its end.

use std::io;
use std::sync::Arc;

use grapevine_broker::{ChannelStats, IdSource, Notice, Now, StoredTopic, TopicOwner};
use grapevine_hooks::mutant;

use super::{Hosted, Options, Process};
use crate::broker::names;
use crate::broker::shared_log::{self, SimulatedLog};
use crate::broker::store::Store;

/// Ignores all events: a simulated node has no log.
pub(crate) struct NoLog;

impl TopicOwner for NoLog {
    fn tell(&self, _: Notice<'_>) {}
}

impl Process {
    /// Starts a process, which loads its files. An unreadable file is an error.
    pub(crate) fn start(store: &Store, options: Options, now: Now) -> io::Result<Self> {
        let mark = IdSource::load_mark(&store.node())?;
        let ids = IdSource::new(options.id_bits, mark.unwrap_or(0).max(options.id_floor));
        shared_log::recover(store)?;
        if !mutant!(SkipsSyncAfterCrash) {
            store.sync_all();
        }
        let shared_log = SimulatedLog::open(store, options.is_fsync, now);
        let mut process = Self::empty(options, ids, shared_log);
        for topic in store.topics() {
            let Some(dir) = store.dir(topic) else { continue };
            let options = process.file_options(Some(topic));
            let settings = Arc::clone(&process.settings);
            let name = names::topic(topic);
            let files = process.shared_log.topic_files(topic, &dir);
            let loaded = StoredTopic::load(name, files, options, settings, now, &NoLog);
            let (stored, highest_id) = loaded?;
            process.ids.raise(highest_id);
            stored.lock().set_policies(&process.options.policies);
            stored.recall_ids(now)?;
            process.topics.insert(topic, Hosted::new(topic, stored));
        }
        // On a full disk ids still follow the clock.
        drop(process.save_ids(store));
        process.expire(now);
        Ok(process)
    }

    /// Numbers of a topic's channels, in order.
    pub(crate) fn channels(&self, topic: u32) -> Vec<u32> {
        let Some(hosted) = self.topics.get(&topic) else { return Vec::new() };
        let core = hosted.stored.lock();
        core.channel_names().filter_map(|name| names::channel_number(name)).collect()
    }

    fn save_ids(&mut self, store: &Store) -> io::Result<()> {
        self.ids.save_mark(&store.node(), self.options.is_fsync)?;
        self.saved_ids = self.ids.high_water();
        Ok(())
    }

    /// The regular round over one topic. Returns whether its state was written. `None`: no change.
    /// `is_disk_full`: it removes all finished messages, even retained ones.
    pub(crate) fn round(&mut self, topic: u32, is_disk_full: bool, now: Now) -> Option<bool> {
        let hosted = self.topics.get_mut(&topic)?;
        hosted.stored.look_ahead(now);
        hosted.is_saved = hosted.stored.round(is_disk_full, now, &NoLog)?;
        Some(hosted.is_saved)
    }

    /// The part of a round that concerns the node.
    pub(crate) fn round_of_node(&mut self, store: &Store, now: Now) {
        self.shared_log.settle(now);
        if self.ids.high_water() != self.saved_ids {
            drop(self.save_ids(store));
        }
    }

    /// The background sync of one topic. Returns whether all published messages are on the device.
    pub(crate) fn sync_now(&self, topic: u32) -> bool {
        let Some(hosted) = self.topics.get(&topic) else { return false };
        matches!(hosted.stored.sync_now(&NoLog), Some(Ok(())))
    }

    /// Stops the broker in order, after its clients left, and writes everything. Returns the topics
    /// that are fully on disk, and whether their checkpoints are.
    pub(crate) fn stop(&mut self, store: &Store, now: Now) -> Vec<(u32, bool)> {
        self.is_exiting = true;
        let mut flushed = Vec::new();
        for (&topic, Hosted { stored, .. }) in &self.topics {
            stored.lock().exit();
            let is_flushed = stored.lock().flush().is_ok();
            let is_saved = stored.save_last(now, &NoLog);
            let is_synced = stored.sync_all(&NoLog).is_ok();
            if is_flushed {
                flushed.push((topic, is_saved && is_synced));
            }
        }
        drop(self.save_ids(store));
        self.shared_log.close();
        for hosted in self.topics.values() {
            hosted.stored.write_end_marks(&NoLog);
        }
        flushed
    }

    /// Statistics of a topic's channels.
    pub(crate) fn counts(&self, topic: u32, now: Now) -> Vec<ChannelStats> {
        let hosted = self.topics.get(&topic);
        hosted.map(|hosted| hosted.stored.lock().stats(now, &|_| true).channels).unwrap_or_default()
    }
}
