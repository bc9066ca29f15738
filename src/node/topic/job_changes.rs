//! Carries out a retry or a cancellation at this node, and waits until the replicas know of it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{JobAction, JobChange, MessageState, Role};
use grapevine_net::task;
use grapevine_protocol::MessageId;
use grapevine_replication::Primaries;
use grapevine_storage::ChapterName;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::Topic;

/// Longest wait for the answers of the replicas.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(2);
const CONFIRM_CHECK_PERIOD: Duration = Duration::from_millis(1);

/// A change that is under way.
pub(crate) struct RunningChange {
    topic: Arc<Topic>,
    change: JobChange,
    primaries: Option<Primaries>,
    searched: Vec<ChapterName>,
}

impl RunningChange {
    pub(crate) fn new(topic: Arc<Topic>, change: JobChange) -> Self {
        let primaries = topic.registry.replication().lock().core.primaries_of(&topic.name);
        let is_added = |name| matches!(topic.core.lock().chapter(name), Some((_, Role::Primary)));
        let searched = primaries.as_ref().map(|it| it.searchable(is_added)).unwrap_or_default();
        Self { topic, change, primaries, searched }
    }

    pub(crate) fn searched_chapters(&self) -> &[ChapterName] {
        &self.searched
    }

    pub(crate) fn unfinished_chapters(&self) -> impl Iterator<Item = &ChapterName> {
        self.primaries.iter().flat_map(Primaries::unfinished)
    }

    pub(crate) const fn change(&self) -> &JobChange {
        &self.change
    }

    /// Takes the next step.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) async fn step(mut self) -> io::Result<Self> {
        self.topic.unlocked().await;
        let stepping = task::blocking(move || {
            self.topic.with(|core, now, wakes| self.change.step(core, now, wakes)).map(|()| self)
        });
        stepping.await.map_err(io::Error::other)?
    }

    /// Whether this node knows of no job that has moved during the search.
    pub(crate) fn has_reached_all(&self) -> bool {
        let replicator = &self.topic.registry.replication().lock().core;
        let is_same = |before| replicator.has_same_primaries(&self.topic.name, before);
        self.primaries.as_ref().is_some_and(is_same) && !self.change.has_met_export()
    }

    /// Logs a cancellation. The log of requests leaves out the routes that applications use.
    pub(crate) fn log(&self) {
        let jobs = self.change.changed();
        if self.change.action() == JobAction::Cancel && jobs > 0 {
            let first_id =
                self.change.listed().iter().find(|(state, _)| *state != MessageState::InFlight);
            let first_id = first_id.map(|(_, it)| MessageId::from_u64(it.id).to_string());
            let (topic, channel) = (&self.topic.name, self.change.channel());
            info!(%topic, %channel, jobs, first_id, "jobs cancelled");
        }
    }

    /// Saves the channel. Returns whether the replicas have confirmed its progress in time.
    ///
    /// # Errors
    ///
    /// The journal cannot be written.
    pub(crate) async fn confirm(&self) -> io::Result<bool> {
        self.topic.dead_letters().save_finished().await?;
        let topic = Arc::clone(&self.topic);
        task::blocking(move || topic.storage().sync_all()).await.map_err(io::Error::other)?;

        let replication = self.topic.registry.replication();
        let now = self.topic.now().mono;
        let confirmation = replication.lock().core.confirm_progress(now, &self.topic.name);
        replication.wake_driver();
        let deadline = Instant::now() + CONFIRM_TIME_MAX;
        while !replication.lock().core.is_confirmed(&confirmation) {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(CONFIRM_CHECK_PERIOD).await;
        }
        Ok(true)
    }
}
