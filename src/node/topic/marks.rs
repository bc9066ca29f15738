//! Keys and ids of messages: the node's part of the policies `in_order` and `once`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_broker::{Marker, Named, OnceFigures, PublishError, Stored};
use grapevine_net::task;
use grapevine_replication::Chapter;
use grapevine_storage::{Batch, PartName};
use parking_lot::RwLock;
use tracing::warn;

use super::{StoreError, Topic};

/// A repeat looks so often, at this interval, for the copies of a part that is not written to.
const COPIES_LOOKS: (u32, Duration) = (200, Duration::from_millis(25));

/// What marks a topic's messages. Publishers read it without the topic's lock.
#[derive(Debug, Default)]
pub(super) struct Marking {
    is_used: AtomicBool,
    marker: RwLock<Option<Arc<Marker>>>,
    /// Whether the log has the line about a missing key, a missing id, too many ids, older builds.
    is_told: [AtomicBool; 4],
}

impl Marking {
    pub(super) fn new(marker: Option<Arc<Marker>>) -> Self {
        let marking = Self::default();
        marking.set(marker);
        marking
    }

    pub(super) fn set(&self, marker: Option<Arc<Marker>>) {
        self.is_used.store(marker.is_some(), Ordering::Relaxed);
        *self.marker.write() = marker;
    }

    /// Returns `true` the first time that a line `is_due`.
    fn tells(&self, line: usize, is_due: bool) -> bool {
        is_due && !self.is_told[line].swap(true, Ordering::Relaxed)
    }
}

/// Adds a message and its delivery time to a batch, with the key and the id that it has.
pub(crate) fn push_marked(
    batch: &mut Batch,
    (body, deliver_at): (&[u8], i64),
    marker: Option<&Marker>,
    named: Named<'_>,
) {
    match marker {
        Some(marker) => batch.push_marked(body, deliver_at, marker.marks(body, named)),
        None if named.key.is_empty() => batch.push(body, deliver_at),
        None => batch.push_marked(body, deliver_at, Marker::default().marks(body, named)),
    }
}

impl Topic {
    /// `None` if no policy marks the topic's messages.
    pub(crate) fn marker(&self) -> Option<Arc<Marker>> {
        self.marks.is_used.load(Ordering::Relaxed).then(|| self.marks.marker.read().clone())?
    }

    /// Takes the marks out of messages with copies while a member cannot read them.
    pub(super) fn check_marks(&self, batch: &mut Batch) {
        if self.registry.replication.all_know_parts() {
            return;
        }
        batch.drop_marks();
        if self.marks.tells(3, true) {
            warn!(topic = %self.name, "keys and ids are not stored until all nodes are upgraded");
        }
    }

    /// Reads the ids of the last process.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub(crate) fn recall_ids(&self) -> io::Result<()> {
        self.core.recall_ids(self.now())
    }

    /// Whether the topic must know at a start which parts it delivered.
    pub(crate) fn minds_parts(&self) -> bool {
        self.core.minds_parts()
    }

    /// Whether any channel has `in_order`.
    pub(crate) fn is_ordered(&self) -> bool {
        self.core.lock().is_ordered()
    }

    /// Notes such a part.
    ///
    /// # Errors
    ///
    /// Its log cannot be read.
    pub(crate) fn found_part(&self, name: PartName) -> io::Result<()> {
        self.core.found_part(name, self.part_disk(name), self.now())
    }

    /// Waits until the first message with the id of a repeat is as safe as an `OK` promises.
    pub(super) async fn first_is_kept(
        self: &Arc<Self>,
        mut first: Stored,
    ) -> Result<(), StoreError> {
        if let Some(name) = first.name {
            first = self.has_copies(name, first).await.ok_or(StoreError::TooFewCopies)?;
        }
        if !self.registry.is_fsync || self.core.lock().is_synced(first.part, first.end) {
            return Ok(());
        }
        let (_turn, topic) = (self.registry.syncs.acquire().await, Arc::clone(self));
        let synced = task::blocking(move || topic.core.sync(first.part, &topic.owner())).await;
        Ok(synced.map_err(io::Error::other).flatten().map_err(PublishError::Disk)?)
    }

    /// Waits for the copies of a part. Returns its place in the topic; `None` if they are too few.
    async fn has_copies(&self, name: PartName, first: Stored) -> Option<Stored> {
        let (replication, chapter) = (&self.registry.replication, Chapter::of(&self.name, name));
        let min = usize::from(self.wanted().min);
        if let Some(awaited) = replication.places().awaited(&chapter)
            && awaited.copies(first.end).await >= min
        {
            return Some(first);
        }
        for _ in 0..COPIES_LOOKS.0 {
            let now =
                self.core.lock().firsts_of_repeats().into_iter().find(|it| it.name == Some(name));
            // Otherwise the part is finished, or another node has it.
            let Some(now) = now else { return Some(Stored { end: Default::default(), ..first }) };
            if now.part.has_copies()
                && replication.copies_of(&chapter, first.end).is_none_or(|it| it >= min)
            {
                return Some(now);
            }
            tokio::time::sleep(COPIES_LOOKS.1).await;
        }
        None
    }

    /// `None` if no policy marks the topic's messages.
    pub(crate) fn once_figures(&self) -> Option<OnceFigures> {
        self.marker().and_then(|_| self.core.lock().once_figures(self.now()))
    }

    /// Logs once what keeps a policy from working.
    pub(super) fn tell_of_marks(&self) {
        let Some((marker, figures)) = self.marker().zip(self.once_figures()) else { return };
        let (topic, fields) = (&self.name, &marker.fields);
        if let Some(key) =
            fields.key.as_ref().filter(|_| self.marks.tells(0, figures.without_key > 0))
        {
            warn!(
                %topic, key = key.text(),
                "messages lack the key of the policy; in_order takes them all as one key"
            );
        }
        if let Some(id) = fields.id.as_ref().filter(|_| self.marks.tells(1, figures.without_id > 0))
        {
            warn!(
                %topic, id = id.text(),
                "messages lack the id of the policy; once stores them without a check"
            );
        }
        if self.marks.tells(2, figures.is_cut) {
            let (ids, seconds) = (figures.ids, figures.window.as_secs());
            warn!(
                %topic, ids, seconds,
                "the policy once forgets ids early; -max-once-ids raises their number"
            );
        }
    }
}
