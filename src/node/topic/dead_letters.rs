//! Dead letters: those of this topic's channels, and those that this topic stores for another.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{BacklogEnd, DEAD_SUFFIX, DeadLetter, PublishError, Search};
use grapevine_executor::Durability;
use grapevine_net::task;
use grapevine_protocol::MessageId;
use grapevine_protocol::documents::{DetailedLetter, LetterView};
use grapevine_replication::Input;
use grapevine_storage::{Batch, Disk, StoredMessage};
use tokio::time::{Instant, sleep};

use super::publisher::{Destination, Publisher, Source};
use super::{PendingAck, StoreError, Topic};

/// File of older builds in the folder of a topic with dead letters: the origin of each, one JSON
/// object a line.
const NOTES_FILE: &str = "letters.notes";

/// Longest wait until the driver of replication has passed its frames to the streams.
const SEND_WAIT_MAX: Duration = Duration::from_millis(250);
const SEND_CHECK_PERIOD: Duration = Duration::from_millis(1);

/// The id of a dead letter: that of its first record. A letter that is stored again has this id in
/// its origin.
pub(super) fn letter_id(record_id: u64, origin: &[u8]) -> u64 {
    if origin.is_empty() {
        return record_id;
    }
    let origin = DetailedLetter::of_origin(origin).unwrap_or_default().view;
    MessageId::from_bytes(origin.id.as_bytes()).and_then(|id| id.as_u64()).unwrap_or(record_id)
}

/// Moves dead letters out of a topic, into a dead-letter topic, and back to their channel.
#[derive(Clone, Copy)]
pub(crate) struct DeadLetters<'a> {
    topic: &'a Arc<Topic>,
}

impl<'a> DeadLetters<'a> {
    pub(super) const fn new(topic: &'a Arc<Topic>) -> Self {
        Self { topic }
    }

    /// Whether [`outgoing`](Self::outgoing) would return any. No I/O.
    pub(crate) fn has_outgoing(self) -> bool {
        // A topic whose disk hangs must not keep back the dead letters of others.
        self.topic.lock_for_driver().is_some_and(|mut core| core.has_dead_letters())
    }

    /// Messages of the topic's channels that must be stored as dead letters.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn outgoing(self) -> io::Result<Vec<DeadLetter>> {
        // What an ephemeral channel drops here may free a key, so consumers must be woken.
        self.topic.with(|core, _, _| core.dead_letters())
    }

    /// See [`grapevine_broker::Topic::running_timestamps`].
    pub(crate) fn running_timestamps(self, channel: &str, id: u64) -> Vec<i64> {
        self.topic.core.lock().running_timestamps(channel, id)
    }

    /// Sets a message aside as a dead letter, if it is in flight. Returns whether it is.
    pub(crate) fn reject(self, channel: &str, id: u64, detail: &str) -> bool {
        self.topic.with(|core, _, wakes| core.reject(channel, id, detail, wakes))
    }

    /// Sets any unfinished message aside as a dead letter, after a `search` for it. Returns whether
    /// the channel has the message.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn give_up(
        self,
        channel: &str,
        id: u64,
        search: &Search,
        detail: &str,
    ) -> io::Result<bool> {
        self.topic.with(|core, _, wakes| {
            // The channel may have read the message since the search.
            let was_pending = core.give_up(channel, id, detail, wakes);
            match search.unread_place(core) {
                Some((log_id, position)) if !was_pending => {
                    core.give_up_unread(channel, log_id, position, detail)
                }
                _ => Ok(was_pending),
            }
        })
    }

    /// Saves which messages are finished, and sends that to the replicas. So a restart does not
    /// bring back a message that has just become a dead letter. A failover in the next moment may,
    /// because this waits for no answer of a replica.
    ///
    /// # Errors
    ///
    /// The journal cannot be written.
    pub(crate) async fn save_finished(self) -> io::Result<()> {
        let topic = Arc::clone(self.topic);
        let saving = task::blocking(move || {
            topic.change(|_, _, _| ());
            let replication = topic.registry.replication();
            if replication.is_active() {
                // The replicator would collect updates for a while.
                replication.submit(topic.now().mono, Input::Wake);
                replication.wake_driver();
            }
            topic.core.save(topic.now(), &topic.owner())
        });
        let is_saved = saving.await.map_err(io::Error::other)?;
        let replication = self.topic.registry.replication();
        let deadline = Instant::now() + SEND_WAIT_MAX;
        while replication.is_active() && Instant::now() < deadline {
            sleep(SEND_CHECK_PERIOD).await;
            if replication.lock().core.has_no_outputs() {
                break;
            }
        }
        if is_saved { Ok(()) } else { Err(io::Error::other("cannot write the journal")) }
    }

    /// Finishes messages that are stored as dead letters.
    pub(crate) fn finish(self, letters: &[&DeadLetter]) {
        self.topic.with(|core, _, _| {
            for letter in letters {
                core.finish_dead_letter(&letter.channel, letter.message.id);
            }
        });
    }

    /// Stores dead letters of another topic of this node, even if the node drains. They get
    /// replicas if the topic has them.
    ///
    /// # Errors
    ///
    /// As [`Topic::publish`].
    pub(crate) async fn store(self, letters: &mut Batch) -> Result<(), StoreError> {
        letters.mark_letters();
        let topic = self.topic;
        let publisher = Publisher::new(topic);
        let destination = if topic.replication.wants_replicas() {
            Destination::Chapter
        } else {
            Destination::OwnLog
        };
        let stored = match publisher.store(Source::Topic, destination, letters, topic.now()) {
            Err(StoreError::Publish(PublishError::TooFew)) => {
                publisher.store(Source::Topic, Destination::OwnLog, letters, topic.now())
            }
            stored => stored,
        };
        match stored?.durable(topic).await {
            // They are stored, and get their replicas later.
            Ok(()) | Err(StoreError::TooFewReplicas) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Up to `count` dead letters of this topic's backlog. `from`: the end that the last call
    /// returned.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn read(
        self,
        from: Option<BacklogEnd>,
        count: usize,
    ) -> io::Result<(Vec<StoredMessage<'static>>, BacklogEnd)> {
        self.topic.core.lock().read_backlog(from, count)
    }

    /// The first dead letter, if this is a dead-letter topic without a channel. May read files.
    pub(super) fn oldest(self) -> Option<StoredMessage<'static>> {
        if !self.topic.name.ends_with(DEAD_SUFFIX) || !self.topic.core.lock().waits_for_channel() {
            return None;
        }
        let (mut letters, _) = self.read(None, 1).ok()?;
        letters.pop()
    }

    /// Keeps out other requests that take dead letters. Two at once would double some.
    pub(crate) async fn lock(self) -> tokio::sync::MutexGuard<'a, ()> {
        self.topic.taking_dead_letters.lock().await
    }

    /// Drops the letters before `end`. `false`: the topic has a channel, which got them.
    pub(crate) fn drop_before(self, end: BacklogEnd) -> bool {
        let is_dropped = self.topic.change(|core, _, _| core.drop_backlog_before(end));
        self.topic.storage().save();
        is_dropped
    }

    /// Stores messages for one of the topic's channels alone. Await [`PendingAck::durable`] before
    /// they go elsewhere. `None`: there is no such channel.
    ///
    /// # Errors
    ///
    /// The disk's error, or too few nodes for the replicas. They may be delivered all the same.
    pub(crate) fn return_to_channel(
        self,
        channel: &str,
        letters: Vec<StoredMessage<'static>>,
    ) -> Result<Option<PendingAck>, StoreError> {
        let in_chapter = self.topic.replication.wants_replicas();
        let executor = self.topic.registry.executor();
        let returned = executor.return_letters(self.topic, channel, letters, in_chapter)?;
        Ok(returned.map(|(end, handle)| {
            PendingAck::new(Durability::without_repeats(end, handle.waiters()))
        }))
    }

    /// The notes of older builds about letters, by their ids. Damaged lines are left out.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub(crate) fn notes(self) -> io::Result<BTreeMap<String, LetterView>> {
        let Some(dir) = &self.topic.dir else { return Ok(BTreeMap::new()) };
        let text = dir.disk().read(NOTES_FILE)?.unwrap_or_default();
        let notes = text.split(|&byte| byte == b'\n');
        let notes = notes.filter_map(|line| serde_json::from_slice::<LetterView>(line).ok());
        Ok(notes.map(|note| (note.id.clone(), note)).collect())
    }
}
