//! The traits through which the executor reaches the node around it. A real node and the simulator
//! each implement them.

use std::io;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_broker::{
    Deleted, FileOptions, IdSource, Now, StoredTopic, Topic, TopicOwner, Wakes,
};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Capacity, Chapter, HomeRole, Queue, ReplicaTarget, Replicator};
use grapevine_storage::{Disk, LockGuard, LogOptions, SmallFiles};

use crate::{ExecutorState, Waiters};

/// The disk of a host.
pub(crate) type DiskOf<H> = <<H as Host>::Topic as HostedTopic>::Disk;

/// A topic together with what its host adds to it.
pub trait HostedTopic {
    /// The kind of disk.
    type Disk: Disk;
    /// What the publishers of one chapter wait on.
    type Waiters: Waiters;

    /// Its name.
    fn name(&self) -> &TopicName;

    /// The broker's topic.
    fn stored(&self) -> &StoredTopic<Self::Disk>;

    /// What the executor remembers of it.
    fn flags(&self) -> &TopicFlags;
}

/// What the executor remembers of one topic.
#[derive(Debug, Default)]
pub struct TopicFlags {
    is_replicated: AtomicBool,
    retains_in_chapters: AtomicBool,
    /// How often the process had stood still at the last publish.
    stalls: AtomicU64,
}

impl TopicFlags {
    /// Whether the topic has ever had a chapter.
    pub fn is_replicated(&self) -> bool {
        self.is_replicated.load(Ordering::Relaxed)
    }

    /// Whether publishes go to chapters even without replicas, so that the retained messages can
    /// move to another node.
    pub fn retains_in_chapters(&self) -> bool {
        self.retains_in_chapters.load(Ordering::Relaxed)
    }

    pub(crate) fn set_retains_in_chapters(&self, retains: bool) {
        self.retains_in_chapters.store(retains, Ordering::Relaxed);
    }

    pub(crate) fn set_replicated(&self) {
        self.is_replicated.store(true, Ordering::Relaxed);
    }

    /// Notes the number of `stalls`. Returns whether it has changed.
    pub(crate) fn note_stalls(&self, stalls: u64) -> bool {
        self.stalls.swap(stalls, Ordering::Relaxed) != stalls
    }
}

/// A node, real or simulated. Methods that return an [`io::Result`] fail with the disk's error.
#[allow(clippy::missing_errors_doc, reason = "it is the same for all")]
pub trait Host {
    /// Its topics.
    type Topic: HostedTopic;

    /// The state of the executor.
    fn executor_state(&self) -> &ExecutorState<Self::Topic>;

    /// Locks the replicator. A topic's lock may be held meanwhile, but is never taken.
    fn replicator(&self) -> impl DerefMut<Target = Replicator>;

    /// Wakes the driver, which carries out the replicator's outputs.
    fn wake_driver(&self);

    /// Has [`Executor::take_bookkeeping`](crate::Executor::take_bookkeeping) called soon.
    fn bookkeeping_wanted(&self);

    /// The present time.
    fn now(&self) -> Now;

    /// The source of message ids.
    fn ids(&self) -> &IdSource;

    /// The options of a topic's files.
    fn file_options(&self, topic: &TopicName) -> FileOptions;

    /// The options of the log of a replica that this node does not deliver.
    fn replica_options(&self) -> LogOptions;

    /// Whether the durability is `fsync`.
    fn is_fsync(&self) -> bool;

    /// The replication factor that flags, policies and requests give to a topic now.
    fn replica_target(&self, topic: &TopicName) -> ReplicaTarget;

    /// Lets a topic follow a request that has changed its replication factor.
    fn factor_changed(&self, topic: &TopicName);

    /// Whether publishes are refused, because the disk is full or fails.
    fn is_disk_full(&self) -> bool;

    /// Whether the node's [hold](grapevine_broker::Hold) keeps the files of a topic.
    fn is_holding(&self, topic: &str) -> bool;

    /// The capacity that the disk and its limit leave for the retained messages of other nodes.
    fn capacity_for_retained(&self) -> Capacity;

    /// The bytes that are free on it now, whatever `-max-disk-bytes` says.
    fn free_bytes(&self) -> u64;

    /// Retained messages are deleted while fewer bytes than this are free.
    fn spare_bytes(&self) -> u64;

    /// Whether any member has a topic, or remembers its name.
    fn is_known_name(&self, topic: &TopicName) -> bool;

    /// Puts the policies in force that the cluster's settings have now.
    fn policies_changed(&self);

    /// Has the cluster's settings saved and sent to other nodes soon. Any lock may be held.
    fn settings_changed(&self);

    /// All chapters that have a folder.
    fn chapters(&self) -> io::Result<Vec<Chapter>>;

    /// Whether a chapter has a folder.
    fn has_chapter(&self, chapter: &Chapter) -> bool;

    /// The folder of a chapter. Its first file creates it, at the latest.
    fn chapter_disk(&self, chapter: &Chapter) -> io::Result<DiskOf<Self>>;

    /// Creates the durable folder of a chapter that gets the records of another one.
    fn create_chapter(&self, chapter: &Chapter) -> io::Result<()>;

    /// Replaces the state file of a chapter. `is_durable`: it and its folder are synced.
    fn write_state(&self, chapter: &Chapter, state: &[u8], is_durable: bool) -> io::Result<()>;

    /// Removes the folder of a chapter.
    fn remove_chapter(&self, chapter: &Chapter) -> io::Result<()>;

    /// The small files of the node. The host retries their failed writes.
    fn small_files(&self) -> &SmallFiles<DiskOf<Self>>;

    /// Fails while the disk is too full for the records of other nodes.
    fn check_disk_space(&self) -> io::Result<()>;

    /// How many more bytes of messages the node takes from draining nodes; `None`: any number.
    fn bytes_to_spare(&self) -> Option<u64> {
        None
    }

    /// Reports the result of a write to a replica of `topic`, for the node's health.
    fn report_write(&self, topic: &TopicName, error: Option<&io::Error>);

    /// The topic, if the node has it.
    fn topic(&self, name: &TopicName) -> Option<Arc<Self::Topic>>;

    /// The topic, if the node has it. One that another thread is creating right now is waited for.
    fn topic_after_creation(&self, name: &TopicName) -> Option<Arc<Self::Topic>> {
        self.topic(name)
    }

    /// Tells the clients of a topic its role. The topic's lock is held.
    fn home_changed(&self, _topic: &Self::Topic, _role: HomeRole) {}

    /// Has [`Executor::topics_to_gather`](crate::Executor::topics_to_gather) exported soon.
    fn export_wanted(&self) {}

    /// All topics of the node.
    fn topics(&self) -> Vec<Arc<Self::Topic>>;

    /// The topic, created with the cluster's channels if need be. `prepare` gets a new one before
    /// any client does.
    fn create_topic(
        &self,
        name: &TopicName,
        prepare: impl FnOnce(&Arc<Self::Topic>),
    ) -> io::Result<Arc<Self::Topic>>;

    /// Creates the channels that the cluster knows for a topic, if it lacks any.
    fn create_known_channels(&self, topic: &Arc<Self::Topic>);

    /// Notes that a topic has got messages of another node, which consumers must find here now.
    fn messages_arrived(&self, _topic: &TopicName) {}

    /// Saves channels that a topic has created for a chapter, and tells the cluster.
    fn channels_created(&self, topic: &Arc<Self::Topic>, channels: &[ChannelName]);

    /// Creates the missing ones of these channels together, so that each gets the topic's backlog.
    fn create_channels(&self, topic: &Arc<Self::Topic>, channels: &[ChannelName]);

    /// Saves that a topic has deleted a channel, tells the cluster, and closes its consumers.
    fn channel_deleted(&self, topic: &Arc<Self::Topic>, channel: &ChannelName, deleted: Deleted);

    /// Deletes a topic with its files and its chapters.
    fn delete_topic(&self, topic: &Arc<Self::Topic>);

    /// Drops the name of a queue, if this node keeps it for the cluster.
    fn forget_name(&self, queue: &Queue);

    /// Changes a topic under its lock. Then wakes its consumers and sets its timer.
    fn with_topic<R>(
        &self,
        topic: &Arc<Self::Topic>,
        work: impl FnOnce(&mut Topic<DiskOf<Self>>, Now, &mut Wakes) -> R,
    ) -> R;

    /// Locks a topic for work that can be done later, unless it waits for its disk.
    fn try_lock<'t>(&self, topic: &'t Self::Topic) -> Option<LockGuard<'t, Topic<DiskOf<Self>>>>;

    /// The receiver of the events of a topic's files.
    fn owner<'t>(&'t self, topic: &'t Self::Topic) -> impl TopicOwner;
}
