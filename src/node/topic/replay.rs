//! Extensions of NSQ: peeking into channels, and moving them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{Moved, Search, SearchFilter, Seek, Target};
use grapevine_net::task;
use grapevine_protocol::ChannelName;
use grapevine_protocol::documents::SeekDocument;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::Topic;
use super::dead_letters::letter_id;

/// Longest time that a seek waits for retained messages to reach the node that replays them.
const HISTORY_WAIT_MAX: Duration = Duration::from_secs(3);
const HISTORY_CHECK_PERIOD: Duration = Duration::from_millis(20);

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
    /// Retained messages are on their way between nodes.
    #[error("retained messages are moving")]
    Moving,
    /// The node has stepped down.
    #[error("the disk hangs")]
    DiskHangs,
    /// The log cannot be read.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// Where a channel should move.
#[derive(Clone, Copy)]
pub(crate) struct SeekRequest {
    pub(crate) target: Target,
    /// Whether unfinished messages before the target go. See [`Seek::new`].
    pub(crate) drops: bool,
}

/// Shows a topic's messages, and moves its channels to other places in its logs.
#[derive(Clone, Copy)]
pub(crate) struct Replay<'a> {
    topic: &'a Arc<Topic>,
}

impl<'a> Replay<'a> {
    pub(super) const fn new(topic: &'a Arc<Topic>) -> Self {
        Self { topic }
    }

    /// Waits until a replay would get all retained messages of this node. After a start or a
    /// handover, that takes a few round trips, unless many are left to copy.
    pub(crate) async fn await_history(self) -> Result<(), SeekError> {
        self.check_disk()?;
        let registry = &self.topic.registry;
        let deadline = Instant::now() + HISTORY_WAIT_MAX;
        while registry.executor().would_replay_miss_chapters(self.topic.name()) {
            if Instant::now() >= deadline {
                return Err(SeekError::Moving);
            }
            sleep(HISTORY_CHECK_PERIOD).await;
        }
        Ok(())
    }

    /// Fails if this node has stepped down. Other nodes have then taken its replicated messages
    /// over, and their replay must not wait.
    fn check_disk(self) -> Result<(), SeekError> {
        if self.topic.registry.has_stepped_down() { Err(SeekError::DiskHangs) } else { Ok(()) }
    }

    /// A search in all channels, and in the messages that the topic holds back. Dead letters have
    /// their listed ids.
    pub(crate) fn search_of_topic(self, filter: SearchFilter) -> Search {
        let mut channels = self.topic.channels().consuming();
        channels.sort_by_key(ChannelName::is_ephemeral);
        Search::new(channels, filter).with_backlog(letter_id)
    }

    /// Takes one step of a search for messages. Clients get the topic's lock between two steps.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) async fn search_on(self, mut search: Search) -> io::Result<Search> {
        self.topic.unlocked().await;
        let topic = Arc::clone(self.topic);
        let stepping = task::blocking(move || {
            let now = topic.expire_if_due();
            search.step(&mut topic.core.lock(), now).map(|()| search)
        });
        stepping.await.map_err(io::Error::other)?
    }

    /// Moves a channel, or only counts what that would do.
    ///
    /// # Errors
    ///
    /// [`SeekError`]; nothing changed then.
    pub(crate) fn seek(
        self,
        channel: &ChannelName,
        to: SeekRequest,
        is_preview: bool,
    ) -> Result<SeekDocument, SeekError> {
        let dropped = self.topic.channels().unfinished(channel).ok_or(SeekError::NoChannel)?;
        let seek = self.search(channel, to)?;
        let moved = match (to.target, is_preview) {
            (Target::Newest, _) => (is_preview || self.topic.channels().empty(channel))
                .then_some(Moved { dropped, ..Moved::default() }),
            (_, true) => self.topic.core.lock().preview(channel, &seek),
            (_, false) => {
                self.topic.change(|core, now, wakes| core.seek(channel, &seek, now, wakes))
            }
        };
        let Moved { again, dropped, waiting } = moved.ok_or(SeekError::NoChannel)?;
        if !is_preview {
            self.topic.storage().save();
            info!(topic = %self.topic.name, %channel, again, dropped, waiting, "channel moved");
        }
        let timestamp = seek.found().map_or(0, |found| found.timestamp);
        Ok(SeekDocument { again, dropped, waiting, timestamp })
    }

    /// Finds the place for a channel. The topic's lock is free between two steps.
    fn search(self, channel: &ChannelName, to: SeekRequest) -> Result<Seek, SeekError> {
        let target = to.target;
        let mut seek = Seek::new(target, to.drops);
        let now = self.topic.now();
        match target {
            Target::Newest => return Ok(seek),
            Target::Time(at) if at > now.wall => return Err(SeekError::Future),
            _ if channel.is_ephemeral() || self.topic.name.is_ephemeral() => {
                return Err(SeekError::Ephemeral);
            }
            Target::Oldest | Target::Time(_) | Target::Id(_) => {}
        }
        while !self.topic.core.lock().search(&mut seek, now)? {}
        match target {
            Target::Id(id) if seek.found().is_none_or(|found| found.id != id) => {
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
    pub(crate) async fn create_channel_at(
        self,
        channel: ChannelName,
        to: SeekRequest,
    ) -> Result<(), SeekError> {
        self.check_disk()?;
        self.topic.unlocked().await;
        if self.topic.channels().contains(&channel) {
            return Ok(());
        }
        // The chapters that arrive meanwhile may create the channel, which still needs its place.
        self.await_history().await?;
        let topic = Arc::clone(self.topic);
        let placed = task::blocking(move || topic.replay().place_channel(&channel, to)).await;
        placed.map_err(io::Error::other)?
    }

    fn place_channel(self, channel: &ChannelName, to: SeekRequest) -> Result<(), SeekError> {
        match self.search(channel, to) {
            // The message may still wait in the topic, for its first channel.
            Err(SeekError::NoMessage) if self.topic.channels().consuming().is_empty() => {}
            searched => drop(searched?),
        }
        self.topic.channels().create(channel);
        self.seek(channel, to, false).map(drop)
    }
}
