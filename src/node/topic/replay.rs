//! Extensions of NSQ: peeking into channels, and moving them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use grapevine_broker::{Moved, Search, SearchFilter, Seek, Stamp, Target};
use grapevine_executor::{Refusal, Request};
use grapevine_gossip::NodeId;
use grapevine_net::task;
use grapevine_protocol::ChannelName;
use grapevine_protocol::documents::SeekDocument;
use grapevine_replication::{Queue, Replay as ReplayRequest};

use super::Topic;
use super::dead_letters::letter_id;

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
    /// The node has stepped down.
    #[error("the disk hangs")]
    DiskHangs,
    /// The node cannot record the replay.
    #[error("{0}")]
    NotRecorded(Refusal),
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

impl SeekRequest {
    /// The replay as the cluster records it. `found` is the message that has the target's id, if
    /// the target is one.
    ///
    /// # Errors
    ///
    /// The target is in the future, or its message was not found.
    pub(crate) fn replay(self, found: Option<Stamp>, now: i64) -> Result<ReplayRequest, SeekError> {
        let (timestamp, id) = match self.target {
            Target::Oldest => (0, 0),
            Target::Newest => unreachable!("a channel that goes to the end is emptied"),
            Target::Time(at) if at > now => return Err(SeekError::Future),
            Target::Time(at) => (at, 0),
            Target::Message(first) => (first.timestamp, first.id),
            Target::Id(id) => {
                let found = found.filter(|found| found.id == id).ok_or(SeekError::NoMessage)?;
                (found.timestamp, id)
            }
        };
        Ok(ReplayRequest::new(timestamp, id, self.drops))
    }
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

    /// Moves a channel at this node, or only counts what that would do. The seek also covers the
    /// messages of the `silent` members.
    ///
    /// # Errors
    ///
    /// [`SeekError`]; nothing changed then.
    pub(crate) fn seek(
        self,
        channel: &ChannelName,
        to: SeekRequest,
        is_preview: bool,
        silent: &BTreeSet<NodeId>,
    ) -> Result<SeekDocument, SeekError> {
        self.check_disk()?;
        let dropped = self.topic.channels().unfinished(channel).ok_or(SeekError::NoChannel)?;
        if to.target == Target::Newest {
            if !is_preview {
                self.empty(channel)?;
            }
            return Ok(SeekDocument { dropped, ..SeekDocument::default() });
        }

        let (seek, replay) = self.search(channel, to)?;
        let moved = self.topic.core.lock().preview(channel, &seek);
        let Moved { again, dropped, waiting } = moved.ok_or(SeekError::NoChannel)?;
        if !is_preview {
            let executor = self.topic.registry.executor();
            executor
                .replay_at_node(&self.queue(channel), replay, silent)
                .map_err(SeekError::NotRecorded)?;
        }
        let timestamp = seek.found().map_or(0, |found| found.timestamp);
        Ok(SeekDocument { again, dropped, waiting, timestamp })
    }

    fn empty(self, channel: &ChannelName) -> Result<(), SeekError> {
        if !self.topic.channels().empty(channel) {
            return Err(SeekError::NoChannel);
        }
        self.topic.storage().save();
        Ok(())
    }

    fn queue(self, channel: &ChannelName) -> Queue {
        Queue::new(self.topic.name.clone(), Some(channel.clone()))
    }

    /// Finds the place for a replay among this node's messages. The topic's lock is free between
    /// two steps.
    ///
    /// # Errors
    ///
    /// There is no such place.
    pub(crate) fn search(
        self,
        channel: &ChannelName,
        to: SeekRequest,
    ) -> Result<(Seek, ReplayRequest), SeekError> {
        if self.queue(channel).is_ephemeral() {
            return Err(SeekError::Ephemeral);
        }
        let mut seek = Seek::new(to.target, to.drops);
        let now = self.topic.now();
        while !self.topic.core.lock().search(&mut seek, now)? {}
        let replay = to.replay(seek.found(), now.wall)?;
        Ok((seek, replay))
    }

    /// Creates a channel that begins at a place, on all nodes. One that exists stays where it is.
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
        // A request must win against those that were made while this node was down.
        self.topic.registry.wait_for_settings().await;
        self.topic.unlocked().await;
        if self.topic.channels().contains(&channel) {
            return Ok(());
        }

        let topic = Arc::clone(self.topic);
        let placed = task::blocking(move || topic.replay().place_channel(&channel, to)).await;
        placed.map_err(io::Error::other)?
    }

    fn place_channel(self, channel: &ChannelName, to: SeekRequest) -> Result<(), SeekError> {
        if to.target == Target::Newest {
            self.topic.channels().create(channel);
            return self.empty(channel);
        }

        let registry = &self.topic.registry;
        let is_at_others = registry
            .cluster()
            .view()
            .channels(&self.topic.name)
            .iter()
            .any(|it| it == channel.as_str());
        let (_, replay) = match self.search(channel, to) {
            // The message may still wait in the topic, for its first channel.
            Err(SeekError::NoMessage) if self.topic.channels().consuming().is_empty() => {
                self.topic.channels().create(channel);
                self.search(channel, to)?
            }
            searched => searched?,
        };

        // The replay creates the channel. At nodes that have it already, it must not move.
        let recorded = if is_at_others {
            registry.executor().replay_at_node(&self.queue(channel), replay, &BTreeSet::new())
        } else {
            registry.executor().request(&self.queue(channel), Request::Replay(replay))
        };
        recorded.map_err(SeekError::NotRecorded)
    }
}
