//! The task that syncs published and replicated messages in the background.
//!
//! The syncs of a hundred topics would together hold up all publishers. So `-sync-timeout` is
//! divided into turns, and each topic has one of them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use grapevine_protocol::TopicName;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::error;

use super::IDLE_PERIOD;
use crate::registry::Registry;

/// The shortest turn, and the pause after a sync for `-sync-every`.
const PERIOD_MIN: Duration = Duration::from_millis(250);

/// Most turns in one `-sync-timeout`.
const TURNS_MAX: u32 = 16;

/// The turns of all topics.
#[derive(Clone, Copy, Debug)]
struct Turns {
    count: u32,
    length: Duration,
}

impl Turns {
    fn within(sync_timeout: Duration) -> Self {
        let parts = (sync_timeout.div_duration_f64(PERIOD_MIN) as u32).clamp(1, TURNS_MAX);
        // A sync may come at the very end of its turn, so one part stays in reserve.
        Self { count: (parts - 1).max(1), length: PERIOD_MIN.max(sync_timeout / parts) }
    }

    /// Whether one of the `turns`, counted from the start, is that of a topic.
    fn include(self, turns: Range<u32>, topic: &TopicName) -> bool {
        let own = BuildHasherDefault::<DefaultHasher>::new().hash_one(topic) as u32 % self.count;
        turns.take(self.count as usize).any(|turn| turn % self.count == own)
    }
}

/// Syncs each topic at the latest after `-sync-timeout` or `-sync-every` messages, for ever.
pub(crate) async fn run(registry: Arc<Registry>, sync_timeout: Duration) {
    let turns = Turns::within(sync_timeout);
    let start = Instant::now();
    let mut turns_done = 0;
    let mut replicas = BTreeSet::new();
    loop {
        let is_idle = registry.active_topics().is_empty() && !registry.replication().is_active();
        if is_idle && replicas.is_empty() && turns.length * turns.count > IDLE_PERIOD {
            // A message that comes meanwhile misses no deadline, because its turn is made up for.
            tokio::select! {
                () = task::pause(IDLE_PERIOD) => {}
                () = registry.sync_wanted() => {}
            }
        } else {
            let next_turn = start + turns.length * (turns_done + 1);
            let _ = timeout_at(next_turn, registry.sync_wanted()).await;
        }
        let began = Instant::now();
        // After slow syncs several turns are due, and then they get more threads together.
        let due = turns_done..(began - start).div_duration_f64(turns.length) as u32;
        turns_done = due.end;
        let has_turn = |topic: &TopicName| turns.include(due.clone(), topic);

        replicas.extend(registry.executor().take_unsynced_replicas());
        let due_replicas = Vec::from_iter(replicas.extract_if(.., |it| has_turn(&it.topic)));
        let topics = registry.topics_to_sync(has_turn);
        if topics.is_empty() && due_replicas.is_empty() {
            continue;
        }
        let time = if due.len() == 1 { PERIOD_MIN } else { Duration::ZERO };
        let syncing = Arc::clone(&registry);
        let synced = task::blocking(move || syncing.sync_logs(&topics, &due_replicas, time));
        if let Err(error) = synced.await {
            error!(%error, "background sync failed");
        }
        sleep_until((began + PERIOD_MIN).min(start + turns.length * (turns_done + 1))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_has_a_turn_within_the_timeout_and_few_share_it() {
        let timeout = Duration::from_secs(2);
        let turns = Turns::within(timeout);
        assert!(turns.length * (turns.count + 1) <= timeout);
        let topics = Vec::from_iter((0..100).map(|it| TopicName::new(format!("t{it}")).unwrap()));
        assert!(topics.iter().all(|topic| turns.include(5..5 + turns.count, topic)));
        assert!(topics.iter().filter(|topic| turns.include(5..6, topic)).count() < 30);
    }
}
