//! The interface of a [`Replicator`](crate::Replicator): the events that it is told of, the work
//! that it asks for, and its configuration.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{
    DamagedSpan, Fingerprint, Finished, Position, PriorAttempts, Ranges, Reader, Retries, Span,
};

use crate::chapter::{Chapter, ChapterState};
use crate::cluster_settings::Subject;
use crate::home_role::{HomeChange, HomeProgress};
use crate::replicator::home::DedupIds;
use crate::salvage::{SalvageJob, Salvaged};

/// Periods and limits.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// `-replication-timeout`: how long publishers wait for an in-sync replica that stores nothing.
    pub replication_timeout: Duration,
    /// `-takeover-after`: how long secondaries wait for a lost primary before a failover.
    pub takeover_after: Duration,
    /// `-repair-after`: how long a lost node may take to return before its replicas are replaced.
    pub repair_after: Duration,
    /// `-min-replicas`: a chapter with fewer replicas does not wait for `repair_after`.
    pub min_replicas: u8,
    /// Whether `-safety` has set that minimum. No factor is lower then, and neither of the two asks
    /// for more nodes than the cluster has.
    pub has_safety: bool,
    /// `-repair-rate`: most bytes a second that this node sends to make new replicas.
    pub repair_rate: u64,
    /// `-forget-after`: how long the others wait for this node, and remember finished chapters for
    /// it. It also holds for the nodes that have announced no time of their own.
    pub forget_after: Duration,
    /// Longest wait of a candidate for the answers of other nodes.
    pub asking_max: Duration,
    /// How long a node that gossip reports as gone may leave a request unanswered before its stream
    /// is closed. If a host loses its power or its link, TCP notices only after many minutes.
    pub silence_max: Duration,
    /// `-scrub-rate`: most bytes a second that the scrub reads; 0: there is no regular scrub.
    pub scrub_rate: u64,
    /// `-scrub-interval`: shortest time between the starts of two passes of the scrub.
    pub scrub_interval: Duration,
    /// Whether the durability is `fsync`, so that a publish waits for the syncs of its chapter.
    pub is_fsync: bool,
    /// `-sync-timeout`: the progress of a chapter is saved once in this time.
    pub sync_timeout: Duration,
}

/// Shortest time for which the cluster's settings remember a deletion.
const DELETIONS_KEPT_MIN: Duration = Duration::from_secs(7 * 24 * 3600);

impl Config {
    /// For how long deletions are remembered. A node that was forgotten after minutes may return
    /// days later, and must not bring deleted queues back.
    pub fn deletions_kept_for(&self) -> Duration {
        mutant!(ForgetsDeletionsWithNodes, return self.forget_after);
        self.forget_after.max(DELETIONS_KEPT_MIN)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            replication_timeout: Duration::from_secs(1),
            takeover_after: Duration::from_secs(10),
            repair_after: Duration::from_secs(300),
            min_replicas: 1,
            has_safety: false,
            repair_rate: 32 * 1024 * 1024,
            forget_after: grapevine_gossip::config::FORGET_AFTER,
            asking_max: Duration::from_secs(1),
            silence_max: Duration::from_secs(3),
            scrub_rate: 4 * 1024 * 1024,
            scrub_interval: Duration::from_secs(10),
            is_fsync: false,
            sync_timeout: Duration::from_secs(2),
        }
    }
}

/// Another member of the cluster, as gossip describes it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Its epoch.
    pub epoch: u64,
    /// Whether the node accepts replicas. A draining node does not.
    pub accepts_replicas: bool,
    /// Whether it has missed a probe of gossip. A slow disk does not cause that.
    pub is_suspect: bool,
    /// Whether the node is in this node's zone.
    pub is_same_zone: bool,
}

/// Whether a node hands its chapters over to other nodes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Leaving {
    /// No.
    #[default]
    No,
    /// The node stops, and returns later: its replicas still count.
    Stops,
    /// The node drains: other nodes must have all replicas first.
    Drains,
}

/// An event for the core.
#[derive(Debug)]
pub enum Input<'a> {
    /// All other members that gossip reports as alive. There is no failover before this input.
    Members(Vec<Member>),
    /// A stream to a node has opened. It replaces any earlier stream, whose unread frames are lost.
    StreamOpened {
        /// The node.
        node: NodeId,
        /// The epoch that the node itself has reported.
        epoch: u64,
    },
    /// The stream to a node has ended.
    StreamLost(NodeId),
    /// Gossip reports a node as down because its port refuses connections, so its process is gone.
    Crashed(NodeId),
    /// A frame has arrived.
    Frame {
        /// The sender.
        from: NodeId,
        /// The frame, without its envelope.
        bytes: &'a [u8],
    },
    /// At the start: a replica was found on the disk.
    Found {
        /// The chapter.
        chapter: Chapter,
        /// Its saved state.
        state: ChapterState,
        /// Where its log ends.
        end: Position,
        /// Whether this node was away for longer than `-forget-after`. Then it becomes the primary
        /// only if another node knows the chapter, or if an operator asks for it.
        is_stale: bool,
    },
    /// After [`Input::Found`]: the replica has records that were set aside behind a hole in its
    /// log.
    SetAside {
        /// The chapter.
        chapter: &'a Chapter,
        /// See [`Salvage::end`](grapevine_storage::Salvage::end).
        end: u64,
    },
    /// After [`Input::Found`]: this node wrote the chapter and has lost its list of channels. These
    /// are the durable channels of its topic now. Another node's list may be a guess without them.
    Assumed {
        /// The chapter.
        chapter: &'a Chapter,
        /// The channels.
        channels: Vec<ChannelName>,
    },
    /// After [`Input::Found`]: the last record of the replica, to compare it with other replicas.
    LastRecord {
        /// The chapter.
        chapter: &'a Chapter,
        /// The record.
        fingerprint: Fingerprint,
    },
    /// The damage in the log of a replica has changed.
    Damaged {
        /// The chapter.
        chapter: &'a Chapter,
        /// All damage that is not repaired.
        spans: Vec<DamagedSpan>,
    },
    /// The answer to [`Output::Fetch`]. There is none after an error.
    Fetched {
        /// The chapter.
        chapter: &'a Chapter,
        /// The node that has asked.
        to: NodeId,
        /// Where its damage begins.
        from: Position,
        /// The first good records there, and their bytes; `None` if there are none.
        records: Option<(Span, &'a [u8])>,
    },
    /// The answer to [`Output::Repair`], after any [`Input::Damaged`] that it has caused.
    Repaired {
        /// The chapter.
        chapter: &'a Chapter,
        /// Number of records that are whole again.
        messages: u64,
    },
    /// The answer to [`Output::Verify`], after any [`Input::Damaged`] that it has caused.
    Verified(&'a Chapter),
    /// The answer to an [`Output::Compare`] that has found another record.
    Diverged {
        /// The chapter.
        chapter: &'a Chapter,
        /// The node whose log differs.
        from: NodeId,
    },
    /// The answer to [`Output::Suspend`]: no consumer has a message of the chapter.
    Suspended(&'a Chapter),
    /// The answer to [`Output::Salvage`].
    Salvaged {
        /// The chapter.
        chapter: &'a Chapter,
        /// What the job has returned.
        salvaged: Salvaged,
    },
    /// This node has appended records to a chapter that it writes.
    Appended {
        /// The chapter.
        chapter: &'a Chapter,
        /// Where its log ends now.
        end: Position,
    },
    /// This node has ended a chapter that it wrote.
    Ended {
        /// The chapter.
        chapter: &'a Chapter,
        /// Where its log ends.
        end: Position,
    },
    /// The answer to [`Output::Read`].
    Read {
        /// The chapter.
        chapter: &'a Chapter,
        /// The node that gets the records.
        to: NodeId,
        /// Where reading began.
        from: Position,
        /// Records from there on, and their bytes; `None` if there are none, or on an error. A span
        /// without bytes is damage that no node within reach can repair.
        records: Option<(Span, &'a [u8])>,
    },
    /// The answer to [`Output::Write`].
    Written {
        /// The chapter.
        chapter: &'a Chapter,
        /// The node that sent the records.
        from: NodeId,
        /// Where the log ends now.
        end: Position,
        /// Whether the records are written. If not, the disk is full or fails.
        is_written: bool,
    },
    /// The answer to [`Output::Save`].
    Saved {
        /// The chapter.
        chapter: &'a Chapter,
        /// The version of that save.
        version: u64,
        /// Whether it is there. If not, the disk is full or fails.
        is_saved: bool,
    },
    /// A chapter cannot be delivered, for example because its files cannot be read or the disk is
    /// full. [`Output::StartDelivery`] comes again after a while.
    DeliveryFailed(&'a Chapter),
    /// A chapter whose delivery has failed can be tried again at once.
    RetryDelivery(&'a Chapter),
    /// The caller is about to deliver a finished chapter, for replays. It then needs
    /// [`Output::StopDelivery`] as for any other: more records may come.
    DeliveryStarted(&'a Chapter),
    /// What a reader has finished of a chapter whose primary this node is or was. A reader that
    /// is new gets the chapter from here on.
    Finished {
        /// The chapter.
        chapter: &'a Chapter,
        /// The channel, or another reader.
        reader: &'a Reader,
        /// The finished records. Those of earlier inputs may be left out.
        done: &'a Ranges,
    },
    /// Earlier deliveries in a chapter whose primary is this node. They add to those of earlier
    /// inputs.
    Attempts {
        /// The chapter.
        chapter: &'a Chapter,
        /// The channel.
        channel: &'a ChannelName,
        /// The attempts.
        prior_attempts: PriorAttempts,
    },
    /// A topic was deleted here, with those of its chapters whose primary is this node.
    Deleted(&'a TopicName),
    /// The state of a chapter has something that nothing else here remembers. It is saved at once.
    MustSave(&'a Chapter),

    /// This node wrote the chapter and must deliver it itself, before the messages that it stores
    /// from now on. It asks the present primary to hand the chapter back.
    Failback(&'a Chapter),
    /// The answer to [`Output::ConsumersWait`] if this node has no consumers for the chapter.
    NoConsumers(&'a Chapter),
    /// An operator has reported that a node never returns. Its chapters fail over at once.
    Dead(NodeId),
    /// An operator has reported that a node never returns. Its chapters fail over at once, and
    /// finished chapters are not remembered for it.
    Forget(NodeId),
    /// This node stops, drains, or stays after all.
    Leaving(Leaving),
    /// How far a topic has got with the pending action of an [`Output::HomeChanged`].
    HomeProgress(&'a TopicName, HomeProgress),
    /// The process has stood still, for this many times by now.
    Stalled(u64),
    /// The answer to [`Output::CheckDisk`].
    DiskChecked,
    /// The time of [`next_wake`](crate::Replicator::next_wake) has come.
    Wake,
}

impl Input<'_> {
    /// The chapter of an input that means nothing without this node's replica of it.
    pub(crate) const fn replica(&self) -> Option<&Chapter> {
        match *self {
            Self::SetAside { chapter, .. }
            | Self::Assumed { chapter, .. }
            | Self::LastRecord { chapter, .. }
            | Self::Damaged { chapter, .. }
            | Self::Diverged { chapter, .. }
            | Self::Appended { chapter, .. }
            | Self::Ended { chapter, .. }
            | Self::Saved { chapter, .. }
            | Self::Finished { chapter, .. }
            | Self::Attempts { chapter, .. }
            | Self::Verified(chapter)
            | Self::Suspended(chapter)
            | Self::DeliveryFailed(chapter)
            | Self::RetryDelivery(chapter)
            | Self::DeliveryStarted(chapter)
            | Self::MustSave(chapter)
            | Self::Failback(chapter)
            | Self::NoConsumers(chapter) => Some(chapter),
            // The other results of file work also concern a stream, a metric or a new chapter.
            _ => None,
        }
    }
}

/// Work for the caller, which must carry out all outputs in order. If one hangs, the caller may
/// [block its topic](crate::Replicator::block_topic) and go on.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Output {
    /// Send a frame on the current stream to `to`, never on a later one.
    Send {
        /// The node.
        to: NodeId,
        /// The frame, without an envelope.
        frame: Vec<u8>,
    },
    /// Close the stream to a node that has violated the protocol.
    Close {
        /// The node.
        node: NodeId,
        /// What was wrong, for the log.
        reason: String,
    },
    /// End the stream to a node that is gone and does not answer.
    HangUp(NodeId),
    /// Read records for another node, at most [`SPAN_BYTES_MAX`](crate::SPAN_BYTES_MAX) bytes
    /// unless one record is longer. Answer with [`Input::Read`].
    Read {
        /// The chapter.
        chapter: Chapter,
        /// The node that gets them.
        to: NodeId,
        /// Where to begin. Finished records may be gone.
        from: Position,
    },
    /// Replace the state file of a chapter. Answer with [`Input::Saved`].
    Save {
        /// The chapter.
        chapter: Chapter,
        /// The bytes of the file.
        state: Vec<u8>,
        /// Names this save in the answer. A later save has a greater version.
        version: u64,
        /// Whether the file and its folder must be durable before the answer.
        is_durable: bool,
    },
    /// Bring the file with the attempts of a chapter up to date. This is always bookkeeping. See
    /// [`begin_progress_write`](crate::Replicator::begin_progress_write).
    SaveProgress {
        /// The chapter.
        chapter: Chapter,
        /// Whether to sync the file.
        is_durable: bool,
    },
    /// Append records from another node to a replica. Records that are missing before the first one
    /// are finished. Answer with [`Input::Written`].
    Write {
        /// The chapter.
        chapter: Chapter,
        /// The node that sent them.
        from: NodeId,
        /// The log's end after all earlier writes. If the log ends before this place, an earlier
        /// write has failed. Then this write must fail too, or the replica lacks unfinished
        /// records.
        after: Position,
        /// Their place.
        span: Span,
        /// Their bytes; none if they are damaged at the sender.
        bytes: Vec<u8>,
    },
    /// Read good records for a node that has them damaged. Answer with [`Input::Fetched`].
    Fetch {
        /// The chapter.
        chapter: Chapter,
        /// The node. It may be this one, which has the records among those that it has set aside.
        to: NodeId,
        /// The place of its damage.
        range: Range<Position>,
    },
    /// Overwrite damage with the records of another node. Answer with [`Input::Repaired`].
    Repair {
        /// The chapter.
        chapter: Chapter,
        /// Their place.
        span: Span,
        /// Their bytes.
        bytes: Vec<u8>,
    },
    /// Let readers go on behind damage that no node within reach can repair.
    Skip {
        /// The chapter.
        chapter: Chapter,
        /// The damaged records.
        span: Span,
        /// Number of those that a channel needs.
        needed: u64,
    },
    /// Report messages that are damaged in all their replicas. They count as finished from now on.
    Lost {
        /// The chapter.
        chapter: Chapter,
        /// The damage. Some of its messages may be finished.
        span: Span,
        /// Their number.
        messages: u64,
    },
    /// Scrub the whole log of a replica soon. Answer with [`Input::Verified`].
    Verify(Chapter),
    /// Compare a record of another replica with this node's. See [`Input::Diverged`].
    Compare {
        /// The chapter.
        chapter: Chapter,
        /// The other node.
        with: NodeId,
        /// Its last record.
        fingerprint: Fingerprint,
    },
    /// Files that have only finished records may go. First sync the last saved state, which shows
    /// these records as finished.
    Free {
        /// The chapter.
        chapter: Chapter,
        /// The first record to keep.
        below: u64,
        /// Whether that state is synced already, and no more records are expected. Only then does
        /// a small last file go too, because the next record would need a new one.
        is_final: bool,
    },
    /// Carry out this [`Save`](Self::Save), [`Free`](Self::Free), [`Remove`](Self::Remove) or
    /// [`Forget`](Self::Forget) in the background. Later outputs go on meanwhile, except for those
    /// of the same chapter that [follow bookkeeping](Self::follows_bookkeeping).
    Bookkeeping(Box<Self>),
    /// Run this job for the records that were set aside. Answer with [`Input::Salvaged`].
    Salvage(SalvageJob),
    /// Remove a replica with all its files.
    Remove(Chapter),
    /// All nodes forget a finished chapter whose primary was this node. Remove its state. The log
    /// may stay, for this node alone.
    Forget(Chapter),
    /// Start delivering a chapter to consumers.
    StartDelivery {
        /// The chapter.
        chapter: Chapter,
        /// Its channels, each with its finished records.
        channels: Finished,
        /// See [`ChapterState::began_as_backlog`].
        began_as_backlog: bool,
        /// Earlier deliveries of unfinished messages.
        prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
    },
    /// Deliver no more of a chapter, before a handover. Answer with [`Input::Suspended`] when
    /// consumers have answered all its messages.
    Suspend(Chapter),
    /// Deliver a suspended chapter again, because the handover is off.
    Resume(Chapter),
    /// The writer of a chapter has consumers for it. See [`Input::NoConsumers`].
    ConsumersWait(Chapter),
    /// Stop delivering a chapter. Consumers may still finish messages in flight.
    StopDelivery(Chapter),
    /// A chapter whose primary is this node has new channels, or more finished records.
    Updated {
        /// The chapter.
        chapter: Chapter,
        /// What is new. A new channel gets the whole chapter.
        channels: Finished,
    },
    /// End a chapter: the next message begins another one. Answer with [`Input::Ended`].
    End(Chapter),
    /// A frame has brought a new entry of the [settings](crate::Replicator::settings). Apply it,
    /// and store it for the next start.
    SettingChanged(Subject),
    /// This node has another role or pending action for a topic. Answer an action with
    /// [`Input::HomeProgress`], again and again until it is done.
    HomeChanged {
        /// The topic.
        topic: TopicName,
        /// What is in force from now on.
        change: HomeChange,
    },
    /// Report that a home goes on without a node that has not answered.
    NodeMissing {
        /// The topic.
        topic: TopicName,
        /// The node.
        node: NodeId,
    },
    /// Report that such a node has answered.
    NodeReturned {
        /// The topic.
        topic: TopicName,
        /// The node.
        node: NodeId,
        /// Number of its messages that have arrived after later ones may have been delivered.
        late_messages: u64,
    },
    /// Read all dedup ids of a topic, and pass them to [`ids_read`](crate::Replicator::ids_read).
    ReadIds(TopicName),
    /// Remember dedup ids that another node has sent.
    AddIds {
        /// The topic.
        topic: TopicName,
        /// The ids.
        ids: DedupIds,
    },
    /// Remember what a home has stored while nodes were missing.
    AddRetries {
        /// The topic.
        topic: TopicName,
        /// The records.
        retries: Retries,
    },
    /// Save the dedup ids that a topic has from other nodes, after a sync of their messages.
    SaveIds(TopicName),
    /// Forget all dedup ids of a topic.
    ForgetIds(TopicName),
    /// Apply the present states of some [leases](crate::Replicator::leases).
    LeasesChanged {
        /// The topic.
        topic: TopicName,
        /// The channel.
        channel: ChannelName,
        /// The ids of their messages.
        ids: Vec<u64>,
        /// Whether any of them is new, so that the channel must look for its message.
        has_new: bool,
    },
    /// Write and sync any small file. Answer with [`Input::DiskChecked`], also after an error.
    CheckDisk,
    /// What this node knows of the others has changed. Pass that on to the gates of the topics.
    Contact {
        /// After how many stalls it has asked them. `None`: it is asking, and delivers no chapter.
        asked_stalls: Option<u64>,
        /// Whether it has their settings, so that a policy may drop replicated messages.
        is_in_touch: bool,
    },
    /// Other nodes had given this one up. Its next start must take its replicas for old too.
    Forgotten,

    /// Answer the publishers of records below `through`.
    Acknowledge {
        /// The chapter.
        chapter: Chapter,
        /// The first record whose publisher still waits.
        through: u64,
        /// Number of nodes that have the records before it.
        replicas: usize,
    },
}

impl Output {
    /// Whether the earlier [bookkeeping](Self::Bookkeeping) of its chapter must be done first. That
    /// holds for all outputs except those on the path of a message.
    pub const fn follows_bookkeeping(&self) -> bool {
        !matches!(
            self,
            Self::Read { .. }
                | Self::Write { .. }
                | Self::Acknowledge { .. }
                | Self::Updated { .. }
                | Self::End(_)
                | Self::Verify(_)
                | Self::Bookkeeping(_)
        )
    }

    /// The work itself, whether or not it is done in the background.
    pub fn work(&self) -> &Self {
        match self {
            Self::Bookkeeping(work) => work,
            other => other,
        }
    }

    /// The same, for a test that does all work at once.
    #[cfg(test)]
    pub(crate) fn into_work(self) -> Self {
        self.work().clone()
    }
}
