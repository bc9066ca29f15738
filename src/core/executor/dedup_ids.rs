//! Passes the dedup ids of topics with homes between this node's topics and other nodes.

use std::sync::Arc;

use grapevine_broker::{IdSet, RecordIds};
use grapevine_hooks::mutant;
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, DedupIds, PauseScope};
use grapevine_storage::Position;
use tracing::warn;

use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

const NS_PER_MS: i64 = 1_000_000;

impl<H: Host> Executor<'_, H> {
    /// Notes the ids of the records that a replica has just got, from `first` on. They then survive
    /// the home, also after their messages are finished.
    pub(crate) fn note_replicated_ids(self, chapter: &Chapter, first: Position) {
        mutant!(ReplicaIgnoresDedupIds, return);
        if !self.state().homes().shares_ids(&chapter.topic) {
            return;
        }
        // The replica may still be in its topic, if this node has been its primary for a while.
        let Some(place) = self.places().get(chapter) else { return };
        // After an error, a repeat may be stored twice. The scrub reports the damage.
        let Ok(ids) = self.with_log(chapter, &place, |log| RecordIds::read(log, first)) else {
            return;
        };
        let topic = ids.last_published().and_then(|at| self.topic_for_ids(&chapter.topic, at));
        if let Some(topic) = topic {
            topic.stored().lock().note_replicated_ids(ids, self.host().now());
        }
    }

    /// The topic that keeps ids of messages up to the wall time `published_at`. It is created if
    /// need be, but not for ids that were cleared since.
    pub(crate) fn topic_for_ids(
        self,
        name: &TopicName,
        published_at: i64,
    ) -> Option<Arc<H::Topic>> {
        if let Some(topic) = self.host().topic(name) {
            return Some(topic);
        }
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        let deleted_at = settings.deleted_at_a_node(name).max(settings.cleared_at(name));
        drop(replicator);
        if deleted_at > 0 && u64::try_from(published_at / NS_PER_MS).unwrap_or(0) <= deleted_at {
            return None;
        }
        self.host().create_topic(name, |new| self.begin_topic(new, PauseScope::AnyNode)).ok()
    }

    pub(crate) fn read_ids(self, name: &TopicName) {
        let now = self.host().now();
        let mut all = Vec::new();
        let mut retries = Vec::new();
        let mut ends = Vec::new();
        if let Some(topic) = self.host().topic(name) {
            let mut core = topic.stored().lock();
            for IdSet { oldest, youngest, ids } in core.export_ids(now) {
                all.push(DedupIds { oldest, youngest, ids });
            }
            retries = core.export_retries(0, usize::MAX);
            for place in core.firsts_of_repeats() {
                ends.extend(place.name.map(|it| (Chapter::of(name, it), place.end.seq)));
            }
        }
        let min = self.min_replicas(name);
        self.host().replicator().ids_read(now.mono, name, all, ends, &retries, min);
    }

    pub(crate) fn add_ids(self, name: &TopicName, DedupIds { oldest, youngest, ids }: DedupIds) {
        if !self.state().homes().shares_ids(name) {
            return;
        }
        let now = self.host().now();
        let age = i64::try_from(youngest.as_nanos()).unwrap_or(i64::MAX);
        if let Some(topic) = self.topic_for_ids(name, now.wall.saturating_sub(age)) {
            topic.stored().lock().import_ids(IdSet { oldest, youngest, ids }, now);
        }
    }

    /// Saves the ids that a home has from other nodes. No crash may leave an id without its
    /// message, so all messages of the topic are synced first.
    pub(crate) fn save_ids(self, name: &TopicName) {
        let host = self.host();
        let Some(topic) = host.topic(name) else { return };
        if !topic.stored().lock().begin_saving_ids(host.now()) {
            return;
        }
        let chapters = host.replicator().chapter_names(name);
        let synced = chapters.iter().try_for_each(|chapter| match self.places().get(chapter) {
            Some(Place::Replica(replica)) => replica.sync(),
            Some(Place::Topic(_) | Place::Forgotten(_)) | None => Ok(()),
        });
        match synced.and_then(|()| topic.stored().sync_all(&host.owner(&topic))) {
            Ok(()) => {
                topic.stored().lock().release_ids();
                topic.stored().save(host.now(), &host.owner(&topic));
            }
            Err(error) => warn!(
                topic = %name, %error,
                "cannot save the ids of other nodes; after a restart their repeats are stored again"
            ),
        }
    }

    /// Saves the ids that the start has read from a chapter, before its log is removed. The topic
    /// keeps them out of its files for as long as it waits for the chapter.
    pub(crate) fn save_ids_found_in(self, chapter: &Chapter) {
        let host = self.host();
        let Some(topic) = host.topic(&chapter.topic) else { return };
        let was_awaited = host.with_topic(&topic, |core, _, _| {
            let is_awaited = core.has_once()
                && core.inactive_chapters().iter().any(|(name, _)| *name == chapter.name());
            if is_awaited {
                core.drop_inactive(chapter.name());
            }
            is_awaited
        });
        if was_awaited {
            topic.stored().save(host.now(), &host.owner(&topic));
        }
    }

    pub(crate) fn forget_ids(self, name: &TopicName) {
        if let Some(topic) = self.host().topic(name) {
            self.host().with_topic(&topic, |core, _, _| core.forget_ids());
        }
    }

    /// Lets a topic refuse the ids from before it was last emptied or deleted in the cluster.
    /// Replicas and nodes that were away still have them.
    pub(crate) fn refuse_cleared_ids(self, topic: &H::Topic) {
        let cleared_at = self.host().replicator().settings().cleared_at(topic.name());
        if cleared_at > 0 {
            let wall = cleared_at.cast_signed().saturating_mul(NS_PER_MS);
            topic.stored().lock().refuse_ids_before(wall);
        }
    }

    /// Tells the other nodes that a topic was emptied, if this node is its home.
    pub fn topic_emptied(self, name: &TopicName) {
        self.host().replicator().forget_ids_everywhere(name);
        self.host().wake_driver();
    }
}
