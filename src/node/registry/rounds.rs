//! The work on the files of all topics: a round of checkpoints, a sync, and the save at a stop.
//!
//! When the node stops, it first writes all topics and then syncs them. A supervisor kills a node
//! that stops too slowly. Written data survives that, but data in the node's memory does not. So
//! the slow part comes last.
//!
//! Work on the files of many topics runs in parallel, because it mostly waits: for a freed block,
//! or for a flush. A file system does this for several files in nearly the time of one.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use grapevine_admin::health::Backlog;
use grapevine_protocol::TopicName;
use grapevine_replication::Chapter;
use tracing::{error, info, warn};

use super::Registry;
use crate::topic::Topic;

/// With more topics, one call syncs the whole file system.
///
/// Measured on a virtual disk with ext4: 3,000 topics take 1 s file by file and 0.15 s together.
/// For a few topics that call may be slow, because it also waits for writes of other programs.
pub(super) const SINGLY_MAX: usize = 64;

/// The time over which a round spreads the checkpoints of many topics.
pub(crate) const ROUND_SPREAD: Duration = Duration::from_millis(250);

impl Registry {
    /// Gives each active topic its round. `checks_ages`: idle ones drop what has become too old.
    pub(crate) fn round(&self, checks_ages: bool) {
        self.follow_clock();
        self.review_disk();
        let lacks_space = self.lacks_space();
        if lacks_space || checks_ages {
            for topic in self.all_topics() {
                if (lacks_space || topic.storage().ages())
                    && self.active.insert(&topic)
                    && checks_ages
                {
                    topic.storage().schedule_expiry();
                }
            }
        }
        let visit = |topic: &Arc<Topic>| {
            if !topic.round(lacks_space && !self.spares_retained(topic)) {
                self.active.set_idle(topic);
            }
        };
        let (busy, quiet): (Vec<_>, Vec<_>) =
            self.active.list().into_iter().partition(|topic| topic.storage().is_touched());
        for topic in quiet.iter() {
            visit(topic);
        }
        spread(&busy, ROUND_SPREAD, visit);
        self.data_path.small_files().retry();
        self.retry_failed_tasks();
    }

    /// The unfinished messages of all topics at the last round.
    pub(crate) fn backlog(&self) -> Backlog {
        let (active, idle) = self.active.with_idle_usage();
        let mut unfinished = idle.unfinished;
        let mut only_here = idle.only_here + self.replication.messages_without_second_replica();
        for backlog in active.iter().map(|topic| topic.gauges().backlog()) {
            unfinished += backlog.unfinished;
            only_here += backlog.only_here;
        }
        // Under `-safety`, the messages of a single node lack no replica, but have only its disk.
        let is_single = self.replication.is_active() && self.replication.cluster_size() == 1;
        let only_here = if is_single { unfinished } else { only_here.min(unfinished) };
        // No topic has these yet.
        let awaiting_failover = self.replication.messages_awaiting_failover_only_here();
        // A node must not look empty while its workers need it for jobs that have moved on.
        let running =
            if self.is_draining() { self.replication.owned_leases(self.clock.moment()) } else { 0 };
        Backlog {
            unfinished: running.max(unfinished + awaiting_failover),
            only_here: only_here + awaiting_failover,
        }
    }

    /// Lets no compaction of replicated messages begin for some `time`.
    pub(crate) fn hold_compaction(&self, time: Duration) {
        *self.holds_compaction_until.lock() = self.clock.moment() + time;
    }

    /// Whether no compaction of replicated messages may begin.
    pub(crate) fn holds_compaction(&self) -> bool {
        self.clock.moment() < *self.holds_compaction_until.lock()
    }

    /// Asks for a background sync if a topic has reached `-sync-every` with its last `count`
    /// messages.
    pub(crate) fn note_unsynced(&self, unsynced: u64, count: u64) {
        if unsynced >= self.options.sync_every && unsynced - count < self.options.sync_every {
            self.sync_wanted.notify_one();
        }
    }

    /// Returns when a topic has reached `-sync-every`.
    pub(crate) async fn sync_wanted(&self) {
        self.sync_wanted.notified().await;
    }

    /// The topics with unsynced messages that have their turn, or have reached `-sync-every`.
    pub(crate) fn topics_to_sync(&self, has_turn: impl Fn(&TopicName) -> bool) -> Vec<Arc<Topic>> {
        let mut topics = self.active.list();
        topics.retain(|topic| {
            let unsynced = topic.storage().unsynced_messages();
            unsynced > 0 && (unsynced >= self.options.sync_every || has_turn(topic.name()))
        });
        topics
    }

    /// Syncs topics and replicas, spread over some `time`.
    pub(crate) fn sync_logs(&self, topics: &[Arc<Topic>], replicas: &[Chapter], time: Duration) {
        let share = topics.len() as f64 / (topics.len() + replicas.len()).max(1) as f64;
        spread(topics, time.mul_f64(share), |topic| {
            topic.storage().sync_now();
        });
        spread(replicas, time.mul_f64(1.0 - share), |it| self.executor().sync_replica(it));
    }

    /// Writes all messages that are only in memory.
    pub(crate) fn write_logs(&self) {
        in_parallel(&self.all_topics(), |topic| topic.storage().write_log());
    }

    /// Writes and syncs all changes. The node ends after this.
    pub(crate) fn save_all(&self) {
        self.save_topics();
        self.close_shared_log();
        in_parallel(&self.all_topics(), |topic| topic.storage().write_end_marks());
        in_parallel(&self.executor().replica_logs(), |replica| replica.write_end_mark());
    }

    fn save_topics(&self) {
        self.write_logs();
        self.follow_clock();
        let executor = self.executor();
        executor.queue_last_progress();
        in_parallel(&executor.chapters_with_bookkeeping(), |it| executor.finish_bookkeeping(it));
        let mut topics = self.all_topics();
        in_parallel(&topics, |topic| topic.storage().save_last());
        if let Err(error) = self.save_ids() {
            error!(%error, "cannot store the message id mark");
        }
        executor.fold_settings();
        self.data_path.small_files().retry();
        topics.retain(|topic| topic.storage().is_unsynced());
        info!(topics = topics.len(), "everything is written; syncing what changed");
        if topics.len() > SINGLY_MAX {
            match self.data_path().sync_file_system() {
                Ok(()) => return,
                Err(error) if error.kind() == ErrorKind::Unsupported => {}
                Err(error) => warn!(%error, "cannot sync the file system; syncing each topic"),
            }
        }
        in_parallel(&topics, |topic| topic.storage().sync_all());
    }
}

/// Maximum number of threads. More gain nothing (measured on ext4).
const THREADS_MAX: usize = 8;

/// Minimum number of items for a thread. Starting one costs as much as a few small files.
const ITEMS_MIN: usize = 8;

/// The longest pause between two items of work that is spread.
const GAP_MAX: Duration = Duration::from_millis(10);

/// As [`in_parallel`], but the items begin one after the other within some `time`. Clients then
/// wait for at most one of them.
fn spread<T: Sync>(items: &[T], time: Duration, work: impl Fn(&T) + Sync) {
    let start = Instant::now();
    let gap = GAP_MAX.min(time.div_f64(items.len().max(1) as f64));
    let planned = Vec::from_iter((0..).map(|place| start + gap * place).zip(items));
    in_parallel(&planned, |(at, item)| {
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        work(item);
    });
}

/// Runs `work` for every item, in any order, and returns when all are done.
pub(crate) fn in_parallel<T: Sync>(items: &[T], work: impl Fn(&T) + Sync) {
    let threads = (items.len() / ITEMS_MIN).clamp(1, THREADS_MAX);
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            work(item);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(work);
        }
        work();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_item_is_worked_on_once() {
        for count in [0, 1, 9, 1_000] {
            let items: Vec<AtomicUsize> = (0..count).map(|_| AtomicUsize::new(0)).collect();
            in_parallel(&items, |item| {
                item.fetch_add(1, Ordering::Relaxed);
            });
            assert!(items.iter().all(|item| item.load(Ordering::Relaxed) == 1), "{count}");
        }
    }
}
