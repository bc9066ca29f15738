//! Stores the batches of publishers, one at a time or several with one write.

use std::sync::Arc;

use grapevine_broker::{BatchEnd, Now, PublishError, Wakes};
use grapevine_executor::{Durability, TopicReplication};
use grapevine_replication::Route;
use grapevine_storage::{Batch, LogId};

use super::{Core, PendingAck, StoreError, Topic};
use crate::disk_space::full;
use crate::health::Task;
use crate::registry::Registry;

/// Appends to the chapters of a topic of this node.
type NodeReplication<'a> = TopicReplication<'a, Registry>;

/// Where messages come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Source {
    /// A client. A draining node refuses it.
    Publisher,
    /// A client of another node. A draining node takes it for as long as it is the home.
    OtherNode,
    /// Another topic of this node.
    Topic,
}

/// The log that a batch goes to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Destination {
    /// The topic's own log, which has no replicas.
    OwnLog,
    /// The topic's open chapter.
    Chapter,
}

impl Topic {
    /// Whether this node stores the topic's publishes now. They are forwarded otherwise.
    pub(crate) fn stores_here(&self) -> bool {
        self.home_role().route() == Route::Here
    }
}

/// Checks batches and appends them to a topic. The thread waits for the topic's lock.
#[derive(Clone, Copy)]
pub(super) struct Publisher<'a> {
    topic: &'a Arc<Topic>,
}

impl<'a> Publisher<'a> {
    pub(super) const fn new(topic: &'a Arc<Topic>) -> Self {
        Self { topic }
    }

    /// Stores the batch of a client.
    pub(super) fn publish(
        self,
        source: Source,
        batch: &mut Batch,
        now: Now,
    ) -> Result<PendingAck, StoreError> {
        self.store(source, self.destination(), batch, now)
    }

    /// Stores a batch and wakes consumers.
    pub(super) fn store(
        self,
        source: Source,
        destination: Destination,
        batch: &mut Batch,
        now: Now,
    ) -> Result<PendingAck, StoreError> {
        let topic = self.topic;
        let count = batch.len() as u64;
        let mut handle = self.replication_handle(destination, now);
        let result = topic.with_at(now, |core, now, wakes| {
            self.admit(core, source, batch)?;
            Ok(self.append(core, handle.as_mut(), batch, now, wakes)?)
        });
        drop(handle);
        match &result {
            Ok(_) => self.note_stored(count),
            Err(StoreError::Publish(PublishError::Disk(error))) => {
                topic.registry.health().failed(Task::Write, Some(&topic.name), error);
            }

            Err(_) => {}
        }
        result
    }

    /// Stores the merged batches of several publishers, all or none. After `None` each of them must
    /// be [published](Self::publish) alone, which also finds and counts the reason for a refusal.
    pub(super) fn publish_merged(self, merged: &mut Batch) -> Option<PendingAck> {
        let registry = &self.topic.registry;
        let destination = self.destination();
        let now = self.topic.now();
        let mut handle = self.replication_handle(destination, now);
        let stored = self.topic.with_at(now, |core, now, wakes| {
            let is_leaving = registry.is_draining() || registry.has_ended_publishes();
            if is_leaving || registry.lacks_space() || !core.may_merge_batches() {
                return None;
            }
            self.append(core, handle.as_mut(), merged, now, wakes).ok()
        })?;
        drop(handle);
        self.note_stored(merged.len() as u64);
        Some(stored)
    }

    /// Where the replication factor sends new messages.
    fn destination(self) -> Destination {
        let replication = &self.topic.replication;
        if replication.wants_replicas() || replication.flags().retains_in_chapters() {
            Destination::Chapter
        } else {
            Destination::OwnLog
        }
    }

    fn replication_handle(self, destination: Destination, now: Now) -> Option<NodeReplication<'a>> {
        match destination {
            Destination::OwnLog => None,
            Destination::Chapter => {
                Some(self.topic.registry.executor().replication_handle(self.topic, now))
            }
        }
    }

    /// Checks that the node takes a batch.
    fn admit(self, core: &mut Core, source: Source, batch: &Batch) -> Result<(), StoreError> {
        let registry = &self.topic.registry;
        // Checked under the lock: once a draining node has found a topic empty, no publish that was
        // accepted earlier may fill it.
        if registry.is_draining() && source == Source::Publisher {
            return Err(StoreError::Draining);
        }
        if registry.has_ended_publishes() && source == Source::Publisher {
            return Err(PublishError::Exiting.into());
        }
        // Messages from another topic free as much space there.
        let is_over = source != Source::Topic && registry.disk_space().is_over();
        let lacks_space = is_over || registry.has_given_up_reserve();
        // The disk of this node is no reason to refuse what the home will store.
        if lacks_space && source != Source::Topic && !self.topic.stores_here() {
            return Err(PublishError::NotHome.into());
        }
        let needs_disk = |core: &Core| core.needs_disk(batch) && !core.has_only_repeats(batch);
        if is_over && needs_disk(core) {
            core.count_rejected(batch.len() as u64);
            return Err(StoreError::DiskLimit);
        }
        if registry.has_given_up_reserve() && needs_disk(core) {
            return Err(PublishError::Disk(full()).into());
        }
        Ok(())
    }

    fn append(
        self,
        core: &mut Core,
        handle: Option<&mut NodeReplication<'_>>,
        batch: &mut Batch,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<PendingAck, PublishError> {
        let (place, waiters) = match handle {
            Some(handle) => (handle.publish(core, batch, wakes)?, handle.waiters()),
            None => {
                let end = core.publish(batch, self.topic.registry.ids(), now, wakes)?;
                (BatchEnd { log_id: LogId::OWN, name: None, end }, None)
            }
        };
        Ok(PendingAck::new(Durability::new(core, batch, place, waiters)))
    }

    /// Clears any trouble with writes, and asks for a background sync if `-sync-every` is reached.
    fn note_stored(self, count: u64) {
        let registry = &self.topic.registry;
        registry.health().succeeded(Task::Write, Some(&self.topic.name));
        registry.note_unsynced(self.topic.core.appended(count), count);
        registry.cluster().handle().topic_got_messages(&self.topic.name);
    }
}
