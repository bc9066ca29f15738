//! The work on disk: checkpoints, removal of finished segments, syncs, and the save at a stop.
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
use std::time::Duration;

use grapevine_broker::EXPIRY_ROUNDS;
use grapevine_net::task;
use tracing::{error, info, warn};

use crate::disk_space;
use crate::health::Task;
use crate::registry::Registry;
use crate::topic::Topic;

/// Time between checkpoints. After a crash, messages finished since the last one come again.
const ROUND: Duration = Duration::from_secs(1);

/// Minimum time between two background syncs, even if many messages arrive.
const SYNC_PERIOD_MIN: Duration = Duration::from_millis(250);

/// Writes checkpoints, and the mark of message ids, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    // The mark takes a sync, which must not delay the checkpoints.
    tokio::join!(run_checkpoints(&registry), run_id_marks(&registry));
}

async fn run_id_marks(registry: &Arc<Registry>) {
    let mut saved = match registry.health.is_ok() {
        true => registry.ids.high_water(),
        false => 0, // the start could not save them
    };
    loop {
        tokio::time::sleep(ROUND).await;
        if registry.ids.high_water() != saved {
            let registry = Arc::clone(registry);
            saved = task::blocking(move || save_ids(&registry, saved)).await.unwrap_or(saved);
        }
    }
}

async fn run_checkpoints(registry: &Arc<Registry>) {
    for number in 1_u64.. {
        tokio::time::sleep(ROUND).await;
        let registry = Arc::clone(registry);
        let checks_ages = number.is_multiple_of(EXPIRY_ROUNDS);
        let done = task::blocking(move || {
            round(&registry, checks_ages);
            registry.history.sample(&registry, registry.clock.now());
        });
        if let Err(error) = done.await {
            error!(%error, "checkpoint round failed");
        }
    }
}

/// Gives each active topic its round. `checks_ages`: idle ones drop what has become too old.
pub(crate) fn round(registry: &Registry, checks_ages: bool) {
    registry.follow_clock();
    if registry.health.is_disk_full() {
        registry.reserve.give_up();
    }
    disk_space::measure(registry);
    let lacks_space = registry.reserve.is_given_up() || registry.disk_space.is_over();
    if lacks_space || checks_ages {
        for topic in registry.all_topics() {
            if (lacks_space || topic.storage().ages())
                && registry.active.insert(&topic)
                && checks_ages
            {
                topic.storage().schedule_expiry();
            }
        }
    }
    let visit = |topic: &Arc<Topic>| {
        if !topic.round(lacks_space) {
            registry.active.set_idle(topic);
        }
    };
    let (busy, quiet): (Vec<_>, Vec<_>) =
        registry.active.list().into_iter().partition(|topic| topic.storage().is_touched());
    for topic in quiet.iter() {
        visit(topic);
    }
    in_parallel(&busy, visit);
    registry.data_path().small_files().retry();
    retry_failed_tasks(registry);
    let members = registry.cluster.handle().recent_transitions().first().map_or(0, |it| it.at);
    registry.neighbours.set_own(registry.backlog(), members);
    registry.review_stops();
}

/// Saves which message ids were given out. Returns the saved mark.
fn save_ids(registry: &Registry, saved: u64) -> u64 {
    let high_water = registry.ids.high_water();
    let error = registry.save_ids().err();
    registry.health.tried(Task::Ids, None, error.as_ref());
    if error.is_none() { high_water } else { saved }
}

/// Tests the disk for tasks that failed and were not tried since. The topics' own rounds end the
/// other troubles.
fn retry_failed_tasks(registry: &Registry) {
    let was_full = registry.reserve.is_given_up();
    let has_space = registry.reserve.restore();
    for (task, topic) in registry.health.quiet(has_space, was_full) {
        let Some(topic) = topic else { continue };
        let can_try = match task {
            Task::Create | Task::Write => true,
            Task::Replica => !registry.replication.executor_state().has_failed_sync(&topic),
            Task::Sync | Task::Checkpoint | Task::Compaction | Task::Ids => false,
        };
        if can_try {
            registry.health.tried(task, Some(&topic), registry.try_disk(&topic).err().as_ref());
        }
    }
}

/// Syncs published messages, at the latest after `--sync-timeout` or `--sync-every` messages of a
/// topic.
pub(crate) async fn run_syncs(registry: Arc<Registry>, sync_timeout: Duration) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(sync_timeout) => {}
            () = registry.sync_wanted.notified() => {}
        }
        let syncing = Arc::clone(&registry);
        let synced = task::blocking(move || {
            let mut topics = syncing.active.list();
            topics.retain(|topic| topic.storage().unsynced_messages() > 0);
            in_parallel(&topics, |topic| {
                topic.storage().sync_now();
            });
            syncing.executor().sync_replicas();
        });
        if let Err(error) = synced.await {
            error!(%error, "background sync failed");
        }
        tokio::time::sleep(SYNC_PERIOD_MIN).await;
    }
}

/// With more topics, one call syncs the whole file system.
///
/// Measured on a virtual disk with ext4: 3,000 topics take 1 s file by file and 0.15 s together.
/// For a few topics that call may be slow, because it also waits for writes of other programs.
const SINGLY_MAX: usize = 64;

impl Registry {
    /// Writes all messages that are only in memory.
    pub(crate) fn write_logs(&self) {
        in_parallel(&self.all_topics(), |topic| topic.storage().write_log());
    }

    /// Writes and syncs all changes. The node ends after this.
    pub(crate) fn save_all(&self) {
        self.write_logs();
        self.follow_clock();
        let mut topics = self.all_topics();
        in_parallel(&topics, |topic| topic.storage().save_last());
        if let Err(error) = self.save_ids() {
            error!(%error, "cannot store the message id mark");
        }
        self.data_path().small_files().retry();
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
