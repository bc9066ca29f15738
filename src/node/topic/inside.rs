//! Extensions of NSQ: looking into channels, moving them, and policies.

use std::io;
use std::sync::Arc;

use grapevine_broker::{
    BoundFigures, Moved, Now, Part, PeekLimits, Policies, Seek, Seen, Target, keep_bounds,
};
use grapevine_protocol::documents::SeekDocument;
use grapevine_protocol::{ChannelName, Moment};
use tracing::info;

use super::Topic;

/// Why a channel cannot move.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SeekError {
    /// An ephemeral topic or channel keeps nothing to go back to.
    #[error("an ephemeral channel cannot go back")]
    Ephemeral,
    /// Other nodes remember finished messages, and would finish them again.
    #[error("a topic with copies on other nodes cannot go back")]
    Copies,
    /// There is no such channel.
    #[error("no such channel")]
    NoChannel,
    /// No message of the log has this id.
    #[error("no such message")]
    NoMessage,
    /// No message was published at this time yet.
    #[error("a time to come")]
    Future,
    /// The log cannot be read.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl Topic {
    /// Sets the policies of the topic and its channels.
    pub(crate) fn set_policies(&self, policies: &Arc<Policies>) {
        let mut core = self.core.lock();
        core.set_policies(policies);
        self.for_each_chapter(|served| served.core.lock().obey_like(&core));
        drop(core);
        self.core.touch();
    }

    /// Drops messages that are too old or too many, if the topic has chapters. One bound holds for
    /// all parts of a queue.
    pub(super) fn keep_bounds(&self, now: Now) {
        if !self.chapters.is_used() || !self.core.lock().is_bounded() {
            return;
        }
        let all = self.chapters.served();
        {
            let mut core = self.core.lock();
            let served = all.iter().filter(|served| !served.is_ceased());
            let mut locked: Vec<_> = served.map(|served| served.core.lock()).collect();
            let chapters = locked.iter_mut().map(|chapter| &mut **chapter);
            let mut parts: Vec<_> = std::iter::once(&mut *core).chain(chapters).collect();
            // The next pull meets the same error and reports it.
            let _ = keep_bounds(&mut parts, now);
        }
        all.iter().for_each(|served| served.note_news());
    }

    /// Whether any of the topic's queues has bounds.
    pub(crate) fn is_bounded(&self) -> bool {
        self.core.lock().is_bounded()
    }

    /// Counters of the messages that policies have refused, dropped or made dead letters.
    pub(crate) fn bound_figures(&self) -> BoundFigures {
        let mut figures = self.core.lock().bound_figures();
        if self.chapters.is_used() {
            self.for_each_chapter(|served| figures.add(&served.core.lock().bound_figures()));
            figures.add(&self.chapters.past_bounds.lock());
        }
        figures
    }

    /// Returns messages of a channel in one `part` and changes nothing. `None`: there is no such
    /// channel.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn peek(
        self: &Arc<Self>,
        channel: &str,
        part: Part,
        limits: PeekLimits,
    ) -> io::Result<Option<Vec<Seen>>> {
        let now = self.now();
        let is_due = self.core.lock().next_due().is_some_and(|due| due <= now.mono);
        if is_due {
            self.expire();
        }
        let Some(mut all) = self.core.lock().peek(channel, part, limits, now)? else {
            return Ok(None);
        };
        for served in self.chapters.served().iter().filter(|served| !served.is_ceased()) {
            let messages_max = limits.messages_max.saturating_sub(all.len());
            let limits = PeekLimits { messages_max, ..limits };
            all.extend(served.core.lock().peek(channel, part, limits, now)?.into_iter().flatten());
        }
        Ok(Some(all))
    }

    /// Messages of a channel that wait, are in flight or deferred. `None`: there is no such
    /// channel.
    pub(crate) fn unfinished(self: &Arc<Self>, channel: &ChannelName) -> Option<u64> {
        self.stats(&|name| name == channel).channels.first().map(|it| it.unfinished())
    }

    /// Whether consumers have messages, or can get some before `end`.
    pub(crate) fn has_work_until(&self, end: Moment) -> bool {
        let mut has_work = self.core.lock().has_work_until(end);
        self.for_each_chapter(|it| {
            has_work |= !it.is_ceased() && it.core.lock().has_work_until(end)
        });
        has_work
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
            (_, false) => self.with(|core, now, wakes| core.seek(channel, &seek, now, wakes)),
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
        let (mut seek, now) = (Seek::new(target, drops), self.now());
        match target {
            Target::Newest => return Ok(seek),
            Target::Time(at) if at > now.wall => return Err(SeekError::Future),
            Target::Oldest | Target::Time(_) | Target::Id(_) => self.check_past(channel)?,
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
            Err(SeekError::NoMessage) if self.channel_names().is_empty() => {}
            searched => drop(searched?),
        }
        self.create_channel(channel);
        self.seek(channel, to, false).map(drop)
    }

    /// Checks that the channel can go back.
    fn check_past(&self, channel: &ChannelName) -> Result<(), SeekError> {
        if channel.is_ephemeral() || self.name.is_ephemeral() {
            return Err(SeekError::Ephemeral);
        }
        if self.chapters.is_used() { Err(SeekError::Copies) } else { Ok(()) }
    }
}
