//! Dead letters: those of this topic's channels, and those that this topic keeps for another.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use grapevine_broker::{BacklogEnd, DeadLetter, Letter, PublishError, ReplicationHandle, Wakes};
use grapevine_protocol::documents::LetterView;
use grapevine_protocol::{ChannelName, MessageId};
use grapevine_storage::{Batch, DirDisk, Disk};

use super::publish::Source;
use super::{StoreError, Topic};

/// File of older builds in the folder of a topic with dead letters: the origin of each, one JSON
/// object a line.
const NOTES_FILE: &str = "letters.notes";

/// The id of a dead letter: that of its first record. A letter that is stored again has this id in
/// its origin.
pub(super) fn letter_id(record_id: u64, origin: &[u8]) -> u64 {
    if origin.is_empty() {
        return record_id;
    }
    let origin: LetterView = serde_json::from_slice(origin).unwrap_or_default();
    MessageId::from_bytes(origin.id.as_bytes()).and_then(|id| id.as_u64()).unwrap_or(record_id)
}

impl Topic {
    /// The channels that take messages out of the topic, sorted. Ephemeral channels only read dead
    /// letters.
    pub(crate) fn consuming_channels(&self) -> Vec<ChannelName> {
        self.core.lock().consuming_channels().cloned().collect()
    }

    /// Whether [`dead_letters`](Self::dead_letters) would return any. No I/O.
    pub(crate) fn has_dead_letters(&self) -> bool {
        self.core.lock().has_dead_letters()
    }

    /// Messages to store as dead letters.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn dead_letters(self: &Arc<Self>) -> io::Result<Vec<DeadLetter>> {
        // What an ephemeral channel drops here may free a key, so consumers must be woken.
        self.with(|core, _, _| core.dead_letters())
    }

    /// Sets a message of a channel with `in_order` aside as a dead letter. Returns whether the
    /// channel has read such a message.
    pub(crate) fn give_up(self: &Arc<Self>, channel: &str, id: u64) -> bool {
        self.with(|core, _, wakes| core.give_up(channel, id, wakes))
    }

    /// Finishes messages that are stored as dead letters.
    pub(crate) fn bury(self: &Arc<Self>, letters: &[&DeadLetter]) {
        self.with(|core, _, _| {
            letters.iter().for_each(|it| core.finish_dead_letter(&it.channel, it.id))
        });
    }

    /// Stores dead letters of another topic of this node, even if the node drains. They get copies
    /// if the topic has them, and if all members can read a letter's record.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish).
    pub(crate) async fn keep_letters(
        self: &Arc<Self>,
        letters: &mut Batch,
    ) -> Result<(), StoreError> {
        let with_copies =
            self.copies.are_wanted() && self.registry.replication.all_speak_version_3();
        let stored = match self.store(Source::Topic, with_copies, letters, self.now()) {
            Err(StoreError::Publish(PublishError::TooFew)) => {
                self.store(Source::Topic, false, letters, self.now())
            }
            stored => stored,
        };
        match self.kept(stored?).await {
            // They are stored, and get their copies later.
            Ok(()) | Err(StoreError::TooFewCopies) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Up to `count` letters that this topic keeps. `from`: the end that the last call returned.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn kept_letters(
        &self,
        from: Option<BacklogEnd>,
        count: usize,
    ) -> io::Result<(Vec<Letter>, BacklogEnd)> {
        self.core.lock().read_backlog_up_to(from, count)
    }

    /// Keeps out other requests that take letters. Two at once would double some.
    pub(crate) async fn lock_letters(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.letters.lock().await
    }

    /// Drops the letters before `end`. `false`: the topic has a channel, which got them.
    pub(crate) fn drop_kept(self: &Arc<Self>, end: BacklogEnd) -> bool {
        let is_dropped = self.change(|core, _, _| core.drop_backlog_before(end));
        self.save();
        is_dropped
    }

    /// Stores messages for one of the topic's channels alone. Wait for [`kept`](Self::kept) before
    /// they go elsewhere. `None`: there is no such channel.
    ///
    /// # Errors
    ///
    /// The disk's error, or too few nodes for the copies. They may be delivered all the same.
    pub(crate) fn take_back(
        self: &Arc<Self>,
        channel: &str,
        mut letters: Vec<Letter>,
    ) -> Result<Option<super::Stored>, StoreError> {
        let now = self.now();
        let mut wakes = Wakes::default();
        for letter in &mut letters {
            // The same letter may be stored twice, so each copy gets a new id.
            letter.id = self.registry.ids.reserve(1, now.wall);
        }
        let mut copier = self.copier(now);
        let wanted =
            self.copies.are_wanted().then_some(&mut copier as &mut dyn ReplicationHandle<DirDisk>);
        let given = self.core.return_to_channel(
            (channel, &letters),
            wanted,
            now,
            &mut wakes,
            &self.owner(),
        );
        // Before the records go out, their holders must know that other channels need none of them.
        self.change(|_, _, _| ());
        // Consumers wake after the save, so that each message is stored before it is finished.
        wakes.wake();
        Ok(given?.map(|stored| super::Stored::with_copies(stored, &copier)))
    }

    /// The notes of older builds about letters, by their ids. Damaged lines are left out.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub(crate) fn letter_notes(&self) -> io::Result<BTreeMap<String, LetterView>> {
        let Some(dir) = &self.dir else { return Ok(BTreeMap::new()) };
        let text = dir.disk().read(NOTES_FILE)?.unwrap_or_default();
        let notes = text.split(|&byte| byte == b'\n');
        let notes = notes.filter_map(|line| serde_json::from_slice::<LetterView>(line).ok());
        Ok(notes.map(|note| (note.id.clone(), note)).collect())
    }
}
