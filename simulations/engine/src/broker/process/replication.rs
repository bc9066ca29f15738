//! The replicator and the executor's state of a simulated process, and views for the rules.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use grapevine_broker::Role;
use grapevine_executor::ExecutorState;
use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, Config, ReplicaTarget, Replicator};
use grapevine_storage::{Finished, SmallFiles};

use super::{Process, SimulatedTopic, TopicOptions};
use crate::broker::names;
use crate::broker::shared_log::SimulatedDisk;

/// `--replicas` and the flags beside it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationOptions {
    /// Replicas of each message, and the fewest with which a publish is acknowledged.
    pub(crate) wanted: ReplicaTarget,
    pub(crate) config: Config,
}

/// What a process has for its replicas.
pub(crate) struct Replication {
    replicator: RefCell<Replicator>,
    replicas: ExecutorState<SimulatedTopic>,
    small_files: SmallFiles<SimulatedDisk>,
    wanted: ReplicaTarget,
    named_topics: Vec<TopicOptions>,
}

impl Replication {
    pub(crate) fn replicator(&self) -> RefMut<'_, Replicator> {
        self.replicator.borrow_mut()
    }

    pub(crate) const fn replicas(&self) -> &ExecutorState<SimulatedTopic> {
        &self.replicas
    }

    pub(crate) const fn small_files(&self) -> &SmallFiles<SimulatedDisk> {
        &self.small_files
    }

    /// The replication factor of a topic: as an operator has asked, or as the flags say.
    pub(crate) fn wanted(&self, topic: &TopicName) -> ReplicaTarget {
        let requested = self.replicator().settings().factor(topic);
        let named = names::topic_number(topic).and_then(|it| self.named_topics.get(it as usize));
        let usual = named.map_or(self.wanted.factor, |named| named.factor);
        let replicas = requested.unwrap_or(usual);
        ReplicaTarget { factor: replicas, min: self.wanted.min.min(replicas) }
    }
}

impl Process {
    /// Gives the process a replicator, if messages have replicas.
    pub(crate) fn start_replication(&mut self, me: NodeId, epoch: u64, disk: SimulatedDisk) {
        self.replication = self.options.replication.map(|ReplicationOptions { wanted, config }| {
            let replicator = RefCell::new(Replicator::new(me, epoch, config));
            let replicas = ExecutorState::new(me, config);
            let named_topics = self.options.named_topics.clone();
            let small_files = SmallFiles::new(disk, "");
            Rc::new(Replication { replicator, replicas, small_files, wanted, named_topics })
        });
    }

    pub(crate) fn replicator(&self) -> Option<RefMut<'_, Replicator>> {
        self.replication.as_deref().map(Replication::replicator)
    }

    /// What a topic does with a chapter, if that is one of its logs.
    pub(crate) fn role_of(&self, chapter: &Chapter) -> Option<Role> {
        let topic = self.topic(names::topic_number(&chapter.topic)?)?;
        topic.lock().chapter(chapter.name()).map(|(_, role)| role)
    }

    /// The chapters of a topic whose primary is this node, and the number of records in each.
    pub(crate) fn primary_chapters(&self, topic: u32) -> BTreeMap<Chapter, u64> {
        let Some(core) = self.topic(topic).map(|topic| topic.lock()) else {
            return BTreeMap::new();
        };
        let primary_chapters = core.chapter_names().into_iter().filter_map(|name| {
            let (id, _) = core.chapter(name).filter(|(_, role)| *role == Role::Primary)?;
            Some((Chapter::of(&names::topic(topic), name), core.end_of(id).seq))
        });
        primary_chapters.collect()
    }

    /// The chapters that a topic still has, although the replicator has forgotten them.
    pub(crate) fn forgotten_chapters(&self, topic: u32) -> Vec<Chapter> {
        let Some(core) = self.topic(topic).map(|topic| topic.lock()) else { return Vec::new() };
        let mut parts = core.chapter_names();
        parts.retain(|name| matches!(core.chapter(*name), Some((_, Role::LocalOnly))));
        parts.into_iter().map(|name| Chapter::of(&names::topic(topic), name)).collect()
    }

    /// The chapters that a topic waits for.
    pub(crate) fn awaited_chapters(&self, topic: u32) -> Vec<Chapter> {
        let resting =
            self.topic(topic).map(|topic| topic.lock().inactive_chapters()).unwrap_or_default();
        resting.into_iter().map(|(name, _)| Chapter::of(&names::topic(topic), name)).collect()
    }

    /// The finished messages of a chapter, as the replicator knows them.
    pub(crate) fn finished(&self, chapter: &Chapter) -> Option<Finished> {
        self.replicator()?.finished(chapter).cloned()
    }
}
