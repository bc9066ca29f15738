//! Extensions of NSQ: looking into channels, moving them, and policies.

use std::io;
use std::sync::Arc;

use grapevine_broker::{MessageState, Moved, PeekLimits, Policies, Seek, Seen, Target, Wants};
use grapevine_protocol::documents::SeekDocument;
use grapevine_protocol::{ChannelName, Moment};
use tracing::info;

use super::Topic;
use super::letters::letter_id;

/// Why a channel cannot move.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SeekError {
    /// An ephemeral topic or channel keeps nothing to go back to.
    #[error("an ephemeral channel cannot be replayed")]
    Ephemeral,
    /// There is no such channel.
    #[error("no such channel")]
    NoChannel,
    /// No message of the log has this id.
    #[error("no such message")]
    NoMessage,
    /// No message was published at this time yet.
    #[error("the time is in the future")]
    Future,
    /// The log cannot be read.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl Topic {
    /// Sets the policies of the topic and its channels.
    pub(crate) fn set_policies(&self, policies: &Arc<Policies>) {
        let mut core = self.core.lock();
        let mut wakes = grapevine_broker::Wakes::default();
        core.set_policies(policies);
        core.wake_for_free_keys(&mut wakes);
        self.marks.set(core.key_extractor());
        drop(core);
        wakes.wake();
        self.core.touch();
    }

    /// Returns messages of a channel in one `state` and changes nothing. `None`: there is no such
    /// channel.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn peek(
        self: &Arc<Self>,
        channel: &str,
        state: MessageState,
        wanted: (PeekLimits, Wants<'_>),
    ) -> io::Result<Option<Vec<Seen>>> {
        let now = self.expire_if_due();
        self.core.lock().peek_where(channel, state, wanted, now)
    }

    /// The same for the messages that the topic holds back. Dead letters have their listed ids.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn peek_backlog(
        &self,
        state: MessageState,
        limits: PeekLimits,
        wants: Wants<'_>,
    ) -> io::Result<Vec<Seen>> {
        let now = self.now();
        self.core.lock().peek_backlog(state, limits, wants, letter_id, now)
    }

    /// Messages of a channel that wait, are in flight or deferred. `None`: there is no such
    /// channel.
    pub(crate) fn unfinished(self: &Arc<Self>, channel: &ChannelName) -> Option<u64> {
        self.stats(&|name| name == channel).channels.first().map(|it| it.unfinished())
    }

    /// Whether consumers have messages, or can get some before `end`.
    pub(crate) fn has_work_until(&self, end: Moment) -> bool {
        self.core.lock().has_work_until(end)
    }

    /// Moves a channel, or only counts what that would do. `drops`: see [`Seek::new`].
    ///
    /// # Errors
    ///
    /// [`SeekError`]; nothing changed then.
    pub(crate) fn seek(
        self: &Arc<Self>,
        channel: &ChannelName,
        (target, drops): (Target, bool),
        is_preview: bool,
    ) -> Result<SeekDocument, SeekError> {
        let dropped = self.unfinished(channel).ok_or(SeekError::NoChannel)?;
        let seek = self.search(channel, (target, drops))?;
        let moved = match (target, is_preview) {
            (Target::Newest, _) => (is_preview || self.empty_channel(channel))
                .then_some(Moved { dropped, ..Moved::default() }),
            (_, true) => self.core.lock().preview(channel, &seek),
            (_, false) => self.change(|core, now, wakes| core.seek(channel, &seek, now, wakes)),
        };
        let Moved { again, dropped, waiting } = moved.ok_or(SeekError::NoChannel)?;
        if !is_preview {
            self.save();
            info!(topic = %self.name, %channel, again, dropped, waiting, "channel moved");
        }
        let timestamp = seek.found().map_or(0, |(_, published)| published);
        Ok(SeekDocument { again, dropped, waiting, timestamp })
    }

    /// Finds the place for a channel. The topic's lock is free between two steps.
    fn search(
        &self,
        channel: &ChannelName,
        (target, drops): (Target, bool),
    ) -> Result<Seek, SeekError> {
        let mut seek = Seek::new(target, drops);
        let now = self.now();
        match target {
            Target::Newest => return Ok(seek),
            Target::Time(at) if at > now.wall => return Err(SeekError::Future),
            _ if channel.is_ephemeral() || self.name.is_ephemeral() => {
                return Err(SeekError::Ephemeral);
            }
            Target::Oldest | Target::Time(_) | Target::Id(_) => {}
        }
        while !self.core.lock().search(&mut seek, now)? {}
        match target {
            Target::Id(id) if seek.found().is_none_or(|(found, _)| found != id) => {
                Err(SeekError::NoMessage)
            }
            _ => Ok(seek),
        }
    }

    /// Creates a channel that begins at a place. One that exists stays where it is.
    ///
    /// # Errors
    ///
    /// [`SeekError`]; there is no channel then, or it begins with the next message.
    pub(crate) fn create_channel_at(
        self: &Arc<Self>,
        channel: &ChannelName,
        to: (Target, bool),
    ) -> Result<(), SeekError> {
        if self.has_channel(channel) {
            return Ok(());
        }
        match self.search(channel, to) {
            // The message may still wait in the topic, for its first channel.
            Err(SeekError::NoMessage) if self.consuming_channels().is_empty() => {}
            searched => drop(searched?),
        }
        self.create_channel(channel);
        self.seek(channel, to, false).map(drop)
    }
}
