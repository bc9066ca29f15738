//! What a [`StoredTopic`](super::StoredTopic) tells its node.

use std::io;

use grapevine_storage::{Damage, Flaw, Recovery};

use crate::Missing;

/// The node that has a [`StoredTopic`](super::StoredTopic).
pub trait TopicOwner {
    /// Reports an event of the topic's files. The topic has handled it already.
    fn tell(&self, notice: Notice<'_>);
}

/// A task on a topic's files that can fail.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FileTask {
    /// Syncing messages.
    Sync,
    /// Writing checkpoints.
    Checkpoint,
    /// Moving old messages to a compacted log or chapter.
    Compaction,
}

/// An event of a topic's files.
#[derive(Debug)]
pub enum Notice<'a> {
    /// The result of a task. The next round tries a failed task again.
    Tried(FileTask, &'a io::Result<()>),
    /// Old unfinished messages were moved to a compacted log or chapter.
    Compacted,
    /// Policies have refused or dropped messages of this topic for the first time.
    LimitReached,
    /// Damaged ranges of the log were skipped.
    Damaged(&'a [Damage]),
    /// A finished segment could not be removed.
    NotRemoved {
        /// The segment's file name.
        segment: &'a str,
        /// The disk's error.
        error: &'a io::Error,
    },
    /// The topic was deleted during a sync, so the reported result of that sync is void.
    Deleted,
    /// At a start: the log was opened.
    Opened(&'a Recovery),
    /// At a start: a file is damaged or gone.
    Lost(Loss<'a>),
}

/// Data that a start did not find, or skipped because of damage.
#[derive(Debug)]
pub enum Loss<'a> {
    /// A file of saved state is damaged. Messages that were finished may come again.
    File(&'a Flaw),
    /// The state of a channel is lost, so it gets all messages of the logs again.
    Channel {
        /// The channel.
        channel: &'a str,
        /// Number of messages in the logs.
        messages: u64,
    },
    /// The state of the topic itself is lost, so it is not paused and may lack channels.
    Topic,
    /// Messages are missing from the log.
    Messages(&'a Missing),
}
