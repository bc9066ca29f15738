//! The regular work on disk: checkpoints, removal of finished segments, background syncs.

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use tracing::error;

use super::disk_space;
use super::health::Task;
use super::side_by_side::for_each;
use crate::node::registry::Registry;

/// Time between checkpoints. After a crash, messages finished since the last one come again.
const ROUND: Duration = Duration::from_secs(1);

/// Minimum time between two background syncs, even if many messages arrive.
const SYNC_PERIOD_MIN: Duration = Duration::from_millis(250);

/// Writes checkpoints for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let mut saved_ids = match registry.health.is_ok() {
        true => registry.ids.high_water(),
        false => 0, // the start could not save them
    };
    loop {
        tokio::time::sleep(ROUND).await;
        let registry = Arc::clone(&registry);
        let round = task::blocking(move || {
            registry.follow_clock();
            let saved_ids = save_ids(&registry, saved_ids);
            if registry.health.lacks_room() {
                registry.reserve.give_up();
            }
            disk_space::look(&registry);
            let lacks_room = registry.reserve.is_given_up() || registry.room.is_over();
            let (busy, quiet): (Vec<_>, Vec<_>) =
                registry.all_topics().into_iter().partition(|topic| topic.is_touched());
            quiet.iter().for_each(|topic| topic.round(lacks_room));
            for_each(&busy, |topic| topic.round(lacks_room));
            see_what_is_over(&registry);
            saved_ids
        });
        match round.await {
            Ok(saved) => saved_ids = saved,
            Err(error) => error!(%error, "checkpoint round failed"),
        }
    }
}

/// Saves which message ids were given out, if that has changed. Returns the saved mark.
fn save_ids(registry: &Registry, saved: u64) -> u64 {
    let high_water = registry.ids.high_water();
    if high_water == saved {
        return saved;
    }
    match registry.save_ids() {
        Ok(()) => {
            registry.health.succeeded(Task::Ids, None);
            high_water
        }
        Err(error) => {
            registry.health.failed(Task::Ids, None, &error);
            saved
        }
    }
}

/// Tests the disk for tasks that failed and were not tried since. The topics' own rounds end the
/// other troubles.
fn see_what_is_over(registry: &Registry) {
    let was_full = registry.reserve.is_given_up();
    let has_room = registry.reserve.restore();
    for (task, topic) in registry.health.quiet(has_room, was_full) {
        let Some(topic) = topic else { continue };
        let can_try = match task {
            Task::Create | Task::Write => true,
            Task::Copy => !registry.replication.places().has_doubt(&topic),
            Task::Sync | Task::Checkpoint | Task::Move | Task::Ids => false,
        };
        if !can_try {
            continue;
        }
        match registry.try_disk(&topic) {
            Ok(()) => registry.health.succeeded(task, Some(&topic)),
            Err(error) => registry.health.failed(task, Some(&topic), &error),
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
            let mut topics = syncing.all_topics();
            topics.retain(|topic| topic.unsynced_messages() > 0);
            for_each(&topics, |topic| {
                topic.sync_now();
            });
            syncing.sync_copies();
        });
        if let Err(error) = synced.await {
            error!(%error, "background sync failed");
        }
        tokio::time::sleep(SYNC_PERIOD_MIN).await;
    }
}
