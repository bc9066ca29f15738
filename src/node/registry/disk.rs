//! The disk below all topics: its space, its failures, and the format of its files.

use std::collections::BTreeSet;
use std::io;

use grapevine_admin::health::Disk;
use grapevine_broker::HoldReview;
use grapevine_executor::{Host as _, HostedTopic as _};
use grapevine_protocol::TopicName;
use tracing::info;

use super::Registry;
use crate::Topic;
use crate::disk_space::{full, size_and_free};
use crate::health::Task;

/// Bytes that must fit on the disk before a failing topic counts as healthy: space for some
/// messages, not only for a directory entry.
const PROBE_BYTES: usize = 64 * 1024;

const fn has_no_space(disk: Disk) -> bool {
    disk.free < PROBE_BYTES as u64
}

impl Registry {
    /// Whether the disk is so full that the reserve was given up, and nothing new may be written.
    pub(crate) fn has_given_up_reserve(&self) -> bool {
        self.reserve.is_given_up()
    }

    /// Whether the disk is full, or `-max-disk-bytes` is reached.
    pub(crate) fn lacks_space(&self) -> bool {
        self.disk_space.is_over() || self.has_given_up_reserve()
    }

    /// Checks that new files may be written.
    pub(super) fn check_disk_space(&self) -> io::Result<()> {
        if self.has_given_up_reserve() { Err(full()) } else { Ok(()) }
    }

    /// Frees what space it can, at the beginning of a round.
    pub(super) fn review_disk(&self) {
        if self.health.is_disk_full() {
            self.reserve.give_up();
        }
        self.measure_disk();
        // Other programs may fill the disk of an idle node, which has no write that would fail.
        if self.disk_space.size_and_free().is_some_and(has_no_space) && !self.health.is_disk_full()
        {
            self.try_data_path();
        }
    }

    fn try_data_path(&self) {
        self.health.tried(Task::Write, None, self.data_path.probe(PROBE_BYTES).err().as_ref());
    }

    /// Measures how much space is left, and deletes retained messages in time to free some.
    fn measure_disk(&self) {
        // Bytes that the disk has twice for a moment are no reason to delete any. They are counted
        // first, because their export may end at any time.
        let doubled = self.bytes_in_export();
        let limit = self.disk_space.limit_and_used();
        let (topics, idle) = limit.map(|_| self.active.with_idle_usage()).unwrap_or_default();
        let used =
            idle.disk_bytes + topics.iter().map(|topic| topic.storage().disk_bytes()).sum::<u64>();
        let disk = size_and_free(&self.data_path);
        let is_full = self.has_given_up_reserve() || disk.is_some_and(has_no_space);
        self.disk_space.note_full(is_full, self.clock.moment());

        // The hold ends before space is short, so its bytes cost no retained message or publish.
        let held = self.review_hold(self.disk_space.bytes_above_spare(used, disk));
        let used = used.saturating_sub(held);
        let disk = disk.map(|it| Disk { free: it.free.saturating_add(held), ..it });

        let after_exports = disk.map(|it| Disk { free: it.free.saturating_add(doubled), ..it });
        let bytes = self.disk_space.bytes_to_free(used.saturating_sub(doubled), after_exports);
        let freed = self.give_up_retained(bytes);
        // Retained messages that are about to be deleted are no reason to refuse publishes.
        let retained = idle.retained_bytes
            + topics.iter().map(|it| it.storage().retained_bytes()).sum::<u64>();
        self.disk_space.update(used.saturating_sub(freed.min(retained)), disk);
        self.disk_space.update_capacity(after_exports, freed);
        self.executor().review_capacity();
        if self.disk_space.is_low() || self.health.is_disk_full() {
            self.disk_space.look_for_backup(self.data_path());
        }
    }

    /// Begins or ends the hold, which may take a share of `free_bytes`. Returns the bytes it has.
    pub(super) fn review_hold(&self, free_bytes: u64) -> u64 {
        let held_bytes = self.held_bytes();
        let (cluster, now) = (self.cluster.handle(), self.clock.moment());
        self.settings.hold.await_channels(now, cluster.topics_awaiting_channels());
        let review = HoldReview { silence: cluster.silence(), held_bytes, free_bytes };
        let limit = self.settings.hold.review(now, review);
        if let Some(limit) = limit.filter(|_| held_bytes > 0) {
            info!(
                limit = limit.name(),
                bytes = held_bytes,
                "removing the finished messages that were held while a member was silent; a \
                 channel that was created beyond a network partition misses them"
            );
        }
        held_bytes
    }

    /// The bytes of finished messages that only the hold keeps.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.active.list().iter().map(|topic| topic.storage().held_bytes()).sum()
    }

    /// The bytes of retained messages that are being copied, or whose originals are about to go.
    fn bytes_in_export(&self) -> u64 {
        let being_copied = self.executor().bytes_being_exported();
        let mut topics = self.active.list();
        topics.retain(|topic| topic.flags().retains_in_chapters());
        // A write that hangs must not hold the round up.
        let cores = topics.iter().filter_map(|topic| self.try_lock(topic));
        being_copied + cores.map(|core| core.exported_bytes()).sum::<u64>()
    }

    /// Whether a topic keeps its retained messages on a full disk for now. Its home is about to
    /// move to a replica, and deleting them here would delete them there too.
    pub(super) fn spares_retained(&self, topic: &Topic) -> bool {
        let full_for = self.disk_space.full_since().map(|since| self.clock.moment().since(since));
        full_for.is_some_and(|time| time < self.replication.hang_timeout())
            && self.executor().home_role(topic.name()).is_home()
            && self.replication_factor(topic.name()) > 1
            && self.replication.lock().core.has_other_members()
    }

    /// Deletes the oldest retained messages of all topics, until `bytes` are freed. Returns the
    /// bytes freed.
    fn give_up_retained(&self, bytes: u64) -> u64 {
        if bytes == 0 || self.policies().is_empty() {
            return 0;
        }
        let mut topics = self.all_topics();
        topics.retain(|topic| !self.spares_retained(topic));
        let oldest = |index: usize| Some((topics[index].storage().oldest_retained()?, index));
        let mut by_age: BTreeSet<_> = (0..topics.len()).filter_map(oldest).collect();
        let mut freed = 0;
        while freed < bytes
            && let Some((_, index)) = by_age.pop_first()
        {
            freed += topics[index].storage().give_up_retained();
            by_age.extend(oldest(index));
        }
        if freed > 0 {
            self.disk_space.note_deleted_retained();
        }
        freed
    }

    /// Tests the disk for tasks that failed and were not tried since. The topics' own rounds end
    /// the other troubles.
    pub(super) fn retry_failed_tasks(&self) {
        let was_full = self.reserve.is_given_up();
        let has_space = self.reserve.restore();
        // Small writes succeed in the space of the reserve, and end their troubles. But all
        // messages are still refused.
        if !has_space && !self.health.refuses_publishes() {
            self.health.failed(Task::Write, None, &full());
        }
        for (task, topic) in self.health.quiet(has_space, was_full) {
            let Some(topic) = topic else {
                if task == Task::Write {
                    self.try_data_path();
                }
                continue;
            };
            let can_try = match task {
                Task::Create | Task::Write => true,
                Task::Replica => !self.replication.executor_state().has_failed_sync(&topic),
                Task::Sync | Task::Checkpoint | Task::Compaction | Task::Ids => false,
            };
            if can_try {
                self.health.tried(task, Some(&topic), self.try_disk(&topic).err().as_ref());
            }
        }
    }

    /// Tests whether the disk can store messages of a topic again.
    ///
    /// # Errors
    ///
    /// The current error of the disk.
    pub(crate) fn try_disk(&self, name: &TopicName) -> io::Result<()> {
        let _creation = self.creating_one(name);
        self.data_path.topic_dir(name).probe(PROBE_BYTES, self.existing_topic(name).is_some())
    }
}
