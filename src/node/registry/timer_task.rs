//! One timer for all topics, for messages that time out or are deferred.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use grapevine_clock::Clock;
use grapevine_net::task;
use grapevine_protocol::Moment;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::debug;

use crate::topic::Topic;

/// Deadlines of all topics.
///
/// A topic has an entry for its earliest deadline. An entry that comes too early costs one check.
#[derive(Default)]
pub(super) struct TimerTask {
    due: Mutex<BTreeMap<(Moment, u64), Weak<Topic>>>,
    changed: Notify,
}

impl TimerTask {
    /// Schedules a check of `topic` for `due`.
    pub(super) fn schedule(&self, due: Moment, topic: &Arc<Topic>) {
        let is_first = {
            let mut all = self.due.lock();
            all.insert((due, topic.number()), Arc::downgrade(topic));
            all.first_key_value().is_some_and(|(key, _)| *key == (due, topic.number()))
        };
        if is_first {
            self.changed.notify_one();
        }
    }

    fn earliest(&self) -> Option<Moment> {
        self.due.lock().first_key_value().map(|((due, _), _)| *due)
    }

    fn take_due(&self, now: Moment) -> Option<Weak<Topic>> {
        let mut all = self.due.lock();
        let first = all.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Checks topics at their deadlines, for ever.
    pub(super) async fn run(self: Arc<Self>, clock: Clock) {
        loop {
            while let Some(topic) = self.take_due(clock.moment()) {
                if let Some(topic) = topic.upgrade() {
                    debug!(topic = %topic.name(), "deadlines checked");
                    // The topic may wait for its disk, and the deadlines of others must not.
                    task::spawn(async move {
                        topic.unlocked().await;
                        topic.expire();
                    });
                }
            }
            match self.earliest() {
                Some(due) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(clock.instant(due)) => {}
                        () = self.changed.notified() => {}
                    }
                }
                None => self.changed.notified().await,
            }
        }
    }
}
