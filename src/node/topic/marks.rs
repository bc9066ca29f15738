//! Keys and ids of messages: the node's part of the policies `in_order` and `once`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_broker::{DedupStats, KeyExtractor, Named, PublishError, Stored};
use grapevine_executor::Originals;
use grapevine_net::task;
use grapevine_replication::Chapter;
use grapevine_storage::{Batch, ChapterName};
use parking_lot::RwLock;
use tracing::warn;

use super::{StoreError, Topic};

/// A repeat looks so often, at this interval, for the copies of a part that is not written to.
const COPIES_LOOKS: (u32, Duration) = (200, Duration::from_millis(25));

/// What marks a topic's messages. Publishers read it without the topic's lock.
#[derive(Debug, Default)]
pub(super) struct Marking {
    is_used: AtomicBool,
    marker: RwLock<Option<Arc<KeyExtractor>>>,
    /// Whether the log has the line, for each [`Warning`].
    is_told: [AtomicBool; 4],
}

/// What keeps a policy from working. Each is logged once for a topic.
#[derive(Clone, Copy, Debug)]
enum Warning {
    MissingKey,
    MissingId,
    TooManyIds,
    OlderMember,
}

impl Marking {
    pub(super) fn new(marker: Option<Arc<KeyExtractor>>) -> Self {
        let marking = Self::default();
        marking.set(marker);
        marking
    }

    pub(super) fn set(&self, marker: Option<Arc<KeyExtractor>>) {
        self.is_used.store(marker.is_some(), Ordering::Relaxed);
        *self.marker.write() = marker;
    }

    /// Returns `true` the first time that a line `is_due`.
    fn tells(&self, line: Warning, is_due: bool) -> bool {
        is_due && !self.is_told[line as usize].swap(true, Ordering::Relaxed)
    }
}

/// Adds a message and its delivery time to a batch, with the key and the id that it has.
#[inline] // for each publish
pub(crate) fn push_marked(
    batch: &mut Batch,
    (body, deliver_at): (&[u8], i64),
    marker: Option<&KeyExtractor>,
    named: Named<'_>,
) {
    match marker {
        Some(marker) => batch.push_with_keys(body, deliver_at, marker.extract(body, named)),
        None if named.key.is_empty() => batch.push(body, deliver_at),
        None => {
            batch.push_with_keys(body, deliver_at, KeyExtractor::default().extract(body, named))
        }
    }
}

impl Topic {
    /// `None` if no policy marks the topic's messages.
    pub(crate) fn marker(&self) -> Option<Arc<KeyExtractor>> {
        self.marks.is_used.load(Ordering::Relaxed).then(|| self.marks.marker.read().clone())?
    }

    /// Checks that all members can read the keys and ids of a batch that gets replicas. A node that
    /// knows no members yet has no replicas either, so it stores them as it does when it is alone.
    ///
    /// # Errors
    ///
    /// A member is an older build, and a policy needs the keys or the ids.
    pub(super) fn check_marks(&self, batch: &mut Batch) -> Result<(), StoreError> {
        if !self.registry.replication.has_older_member() {
            return Ok(());
        }
        if self.marker().is_none() && !self.is_ordered() {
            // No policy reads the key that the publisher has named.
            batch.drop_keys();
            return Ok(());
        }
        if self.marks.tells(Warning::OlderMember, true) {
            warn!(
                topic = %self.name,
                "publishes with keys or ids are refused until all nodes are upgraded"
            );
        }
        Err(StoreError::OlderMember)
    }

    /// Reads the ids of the last process.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub(crate) fn recall_ids(&self) -> io::Result<()> {
        self.core.recall_ids(self.now())
    }

    /// Whether any channel has `in_order`.
    pub(crate) fn is_ordered(&self) -> bool {
        self.core.lock().is_ordered()
    }

    /// Waits until the first messages with the `ids` of repeats are as safe as an `OK` promises, as
    /// far as the log of `first` has them.
    pub(super) async fn first_is_kept(
        self: &Arc<Self>,
        mut first: Stored,
        ids: &[u128],
    ) -> Result<(), StoreError> {
        if let Some(name) = first.name {
            first = self.wait_for_replicas(name, first, ids).await?;
        }
        if !self.registry.is_fsync || self.core.lock().is_synced(first.log_id, first.end) {
            return Ok(());
        }
        let _turn = self.registry.syncs.acquire().await;
        let topic = Arc::clone(self);
        let synced = task::blocking(move || topic.core.sync(first.log_id, &topic.owner())).await;
        Ok(synced.map_err(io::Error::other).flatten().map_err(PublishError::Disk)?)
    }

    /// Waits until the messages of a chapter that have one of `ids` are replicated or finished.
    /// Returns the place of the chapter in the topic.
    async fn wait_for_replicas(
        self: &Arc<Self>,
        name: ChapterName,
        first: Stored,
        ids: &[u128],
    ) -> Result<Stored, StoreError> {
        let waiters =
            self.registry.replication.executor_state().waiters(&Chapter::of(&self.name, name));
        // The original may be on its way to the replicas right now.
        if let Some(waiters) = waiters {
            waiters.replica_count(first.end).await;
        }
        let mut looks = 0;
        while looks < COPIES_LOOKS.0 {
            match self
                .registry
                .executor()
                .originals(self, first, ids)
                .map_err(PublishError::Disk)?
            {
                Originals::Durable(place) => return Ok(place),
                Originals::Searching => tokio::task::yield_now().await,
                Originals::AwaitingDurability => {
                    looks += 1;
                    tokio::time::sleep(COPIES_LOOKS.1).await;
                }
            }
        }
        Err(StoreError::TooFewCopies)
    }

    /// `None` if no policy marks the topic's messages.
    pub(crate) fn once_figures(&self) -> Option<DedupStats> {
        self.marker().and_then(|_| self.core.lock().dedup_stats(self.now()))
    }

    /// Logs once what keeps a policy from working.
    pub(super) fn tell_of_marks(&self) {
        let Some((marker, figures)) = self.marker().zip(self.once_figures()) else { return };
        let topic = &self.name;
        let fields = &marker.fields;
        if let Some(key) = fields
            .key
            .as_ref()
            .filter(|_| self.marks.tells(Warning::MissingKey, figures.without_key > 0))
        {
            warn!(
                %topic, key = key.text(),
                "messages lack the key of the policy; in_order treats them all as one key"
            );
        }
        if let Some(id) = fields
            .id
            .as_ref()
            .filter(|_| self.marks.tells(Warning::MissingId, figures.without_id > 0))
        {
            warn!(
                %topic, id = id.text(),
                "messages lack the id of the policy; once stores them without deduplication"
            );
        }
        if self.marks.tells(Warning::TooManyIds, figures.is_cut) {
            let ids = figures.ids;
            let seconds = figures.window.as_secs();
            warn!(
                %topic, ids, seconds,
                "the policy once forgets ids before its window ends; raise -max-once-ids"
            );
        }
    }
}
