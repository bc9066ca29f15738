//! Stores the batches of publishers, one at a time or several with one write.

use std::sync::Arc;

use grapevine_broker::{Now, PublishError, Wakes};
use grapevine_storage::{Batch, LogId};

use super::copies::NodeCopier;
use super::{Core, Stored, Topic, full};
use crate::node::upkeep::drain::REFUSAL;
use crate::node::upkeep::health::Task;

/// Why a batch was not stored.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The node is draining.
    #[error("{REFUSAL}")]
    Draining,
    /// The topic is closing or full, too few nodes are in reach, or the disk fails.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Too few nodes have stored a copy in time. The messages may still be delivered.
    #[error("not enough replicas")]
    TooFewCopies,
    /// A member could not read the keys and ids in its replica, and a policy needs them.
    #[error("keys and ids need all nodes to be upgraded")]
    OlderMember,
}

/// Where messages come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Source {
    /// A client. A draining node refuses it.
    Publisher,
    /// Another topic of this node.
    Topic,
}

impl Topic {
    /// Stores a batch and wakes consumers. Wait for [`kept`](Self::kept) before acknowledging.
    ///
    /// The thread waits for the topic's lock. Clients use [`commit`](Self::commit).
    ///
    /// # Errors
    ///
    /// [`StoreError`]; nothing was stored. The node's health has disk errors too.
    pub fn publish(self: &Arc<Self>, batch: &mut Batch, now: Now) -> Result<Stored, StoreError> {
        self.store(Source::Publisher, self.copies.are_wanted(), batch, now)
    }

    /// Publishes, and waits for all that an `OK` promises.
    ///
    /// # Errors
    ///
    /// Those of [`publish`](Self::publish) and [`kept`](Self::kept).
    pub async fn publish_durably(self: &Arc<Self>, batch: &mut Batch) -> Result<(), StoreError> {
        let stored = self.commit(batch).await?;
        self.kept(stored).await
    }

    /// Stores a batch in the own log, or in a part with copies.
    pub(super) fn store(
        self: &Arc<Self>,
        source: Source,
        with_copies: bool,
        batch: &mut Batch,
        now: Now,
    ) -> Result<Stored, StoreError> {
        let count = batch.len() as u64;
        if with_copies && batch.has_keys() && source == Source::Publisher {
            self.check_marks(batch)?;
        }
        let mut copier = with_copies.then(|| self.copier(now));
        let result = self.with_at(now, |core, now, wakes| {
            self.admit(core, source, batch)?;
            Ok(self.append(core, copier.as_mut(), batch, now, wakes)?)
        });
        drop(copier);
        match &result {
            Ok(_) => self.note_stored(count),
            Err(StoreError::Publish(PublishError::Disk(error))) => {
                self.registry.health.failed(Task::Write, Some(&self.name), error);
            }
            Err(StoreError::Publish(PublishError::TooFew)) => {
                self.count_copies(0);
            }
            Err(_) => {}
        }
        result
    }

    /// Stores the merged batches of several publishers, all or none. After `None` each of them must
    /// be [published](Self::publish) alone, which also finds and counts the reason for a refusal.
    pub(super) fn publish_merged(self: &Arc<Self>, merged: &mut Batch) -> Option<Stored> {
        let registry = &self.registry;
        let with_copies = self.copies.are_wanted();
        if with_copies && merged.has_keys() && registry.replication.has_older_member() {
            return None;
        }
        let now = self.now();
        let mut copier = with_copies.then(|| self.copier(now));
        let stored = self.with_at(now, |core, now, wakes| {
            let lacks_room = registry.disk_space.is_over() || registry.reserve.is_given_up();
            if registry.drain.is_on() || lacks_room || !core.may_merge_batches() {
                return None;
            }
            self.append(core, copier.as_mut(), merged, now, wakes).ok()
        })?;
        drop(copier);
        self.note_stored(merged.len() as u64);
        Some(stored)
    }

    /// Checks that the node takes a batch.
    fn admit(&self, core: &mut Core, source: Source, batch: &Batch) -> Result<(), StoreError> {
        let registry = &self.registry;
        // Checked under the lock: once a draining node has found a topic empty, no publish that was
        // accepted earlier may fill it.
        if registry.drain.is_on() && source == Source::Publisher {
            return Err(StoreError::Draining);
        }
        // A move frees the place of what it stores.
        let is_over = source == Source::Publisher && registry.disk_space.is_over();
        let needs_disk = |core: &Core| core.needs_disk(batch) && !core.has_only_repeats(batch);
        if is_over && needs_disk(core) {
            core.count_rejected(batch.len() as u64);
            return Err(PublishError::Full("-max-disk-bytes".to_owned()).into());
        }
        if registry.reserve.is_given_up() && needs_disk(core) {
            return Err(PublishError::Disk(full()).into());
        }
        Ok(())
    }

    fn append(
        &self,
        core: &mut Core,
        copier: Option<&mut NodeCopier<'_>>,
        batch: &mut Batch,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<Stored, PublishError> {
        let stored = match copier {
            Some(copier) => Stored::with_copies(copier.publish(core, batch, wakes)?, copier),
            None => {
                let end = core.publish(batch, &self.registry.ids, now, wakes)?;
                Stored::without_copies(LogId::OWN, end)
            }
        };
        Ok(if batch.repeats().is_empty() { stored } else { stored.with_repeats(batch, core) })
    }

    /// Ends a trouble with writes, and asks for a background sync if `-sync-every` is reached.
    fn note_stored(&self, count: u64) {
        let registry = &self.registry;
        registry.health.succeeded(Task::Write, Some(&self.name));
        let unsynced = self.core.appended(count);
        if unsynced >= registry.sync_every && unsynced - count < registry.sync_every {
            registry.sync_wanted.notify_one();
        }
    }
}
