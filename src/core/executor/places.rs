//! Remembers where the log of each chapter is: on its own as a replica, or attached to a topic
//! whose consumers read it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_broker::ReplicaLog;
use grapevine_replication::Chapter;
use parking_lot::Mutex;

use crate::HostedTopic;

/// The place of one chapter.
pub(crate) enum Place<T: HostedTopic> {
    /// A log that belongs to no topic here, because another node is the primary.
    Replica(Arc<ReplicaLog<T::Disk>>),
    /// One of the logs of this topic.
    Topic(Arc<T>),
    /// One of the logs of this topic, which the replicator has forgotten.
    Forgotten(Arc<T>),
}

impl<T: HostedTopic> Clone for Place<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Replica(replica) => Self::Replica(Arc::clone(replica)),
            Self::Topic(topic) => Self::Topic(Arc::clone(topic)),
            Self::Forgotten(topic) => Self::Forgotten(Arc::clone(topic)),
        }
    }
}

impl<T: HostedTopic> Place<T> {
    const fn topic(&self) -> Option<&Arc<T>> {
        match self {
            Self::Topic(topic) | Self::Forgotten(topic) => Some(topic),
            Self::Replica(_) => None,
        }
    }
}

/// The places of all chapters.
pub(crate) struct Places<T: HostedTopic> {
    all: Mutex<BTreeMap<Chapter, Place<T>>>,
    /// The waiting publishers of the chapters that this process wrote. They may outlast the topic.
    waiters: Mutex<BTreeMap<Chapter, Arc<T::Waiters>>>,
    /// The replicas without a topic that the next background sync must check.
    unsynced: Mutex<BTreeSet<Chapter>>,
}

impl<T: HostedTopic> Default for Places<T> {
    fn default() -> Self {
        Self { all: Mutex::default(), waiters: Mutex::default(), unsynced: Mutex::default() }
    }
}

impl<T: HostedTopic> Places<T> {
    pub(crate) fn get(&self, chapter: &Chapter) -> Option<Place<T>> {
        self.all.lock().get(chapter).cloned()
    }

    /// The topic to which a chapter is attached.
    pub(crate) fn topic_of(&self, chapter: &Chapter) -> Option<Arc<T>> {
        self.all.lock().get(chapter)?.topic().cloned()
    }

    pub(crate) fn set(&self, chapter: &Chapter, place: Place<T>) {
        let must_sync = matches!(&place, Place::Replica(replica) if replica.must_sync());
        self.all.lock().insert(chapter.clone(), place);
        if must_sync {
            self.note_unsynced(chapter);
        }
    }

    pub(crate) fn remove(&self, chapter: &Chapter) -> Option<Place<T>> {
        self.unsynced.lock().remove(chapter);
        self.all.lock().remove(chapter)
    }

    /// Notes a chapter that this process begins.
    pub(crate) fn begin(&self, chapter: &Chapter, topic: &Arc<T>) {
        self.set(chapter, Place::Topic(Arc::clone(topic)));
        self.waiters.lock().insert(chapter.clone(), Arc::default());
    }

    pub(crate) fn waiters(&self, chapter: &Chapter) -> Option<Arc<T::Waiters>> {
        self.waiters.lock().get(chapter).cloned()
    }

    /// Notes that no publisher will begin to wait for a chapter any more.
    pub(crate) fn end_waiting(&self, chapter: &Chapter) {
        self.waiters.lock().remove(chapter);
    }

    pub(crate) fn note_unsynced(&self, chapter: &Chapter) {
        let mut unsynced = self.unsynced.lock();
        if !unsynced.contains(chapter) {
            unsynced.insert(chapter.clone());
        }
    }

    /// Takes the replicas that were noted since the last call.
    pub(crate) fn take_unsynced(&self) -> BTreeSet<Chapter> {
        std::mem::take(&mut self.unsynced.lock())
    }

    /// The topics that have chapters.
    pub(crate) fn topics(&self) -> Vec<Arc<T>> {
        let places = self.all.lock();
        let mut topics = Vec::from_iter(places.values().filter_map(Place::topic));
        topics.dedup_by(|a, b| Arc::ptr_eq(a, b));
        topics.into_iter().cloned().collect()
    }

    /// The logs that belong to no topic.
    pub(crate) fn replicas(&self) -> Vec<Arc<ReplicaLog<T::Disk>>> {
        let replica = |place: &Place<T>| match place {
            Place::Replica(replica) => Some(Arc::clone(replica)),
            Place::Topic(_) | Place::Forgotten(_) => None,
        };
        self.all.lock().values().filter_map(replica).collect()
    }

    /// Whether a replica of this topic has data that a failed sync may have lost.
    pub(crate) fn has_failed_sync(&self, topic: &str) -> bool {
        let places = self.all.lock();
        let of_topic = places.iter().filter(|(chapter, _)| *chapter.topic == *topic);
        let of_topic = Vec::from_iter(of_topic.map(|(_, place)| place.clone()));
        drop(places);
        of_topic
            .iter()
            .any(|place| matches!(place, Place::Replica(replica) if replica.needs_rewrite()))
    }
}
