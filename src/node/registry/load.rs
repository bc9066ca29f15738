//! Loads topics from the data path.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_broker::StoredTopic;
use grapevine_protocol::TopicName;
use tracing::warn;

use super::{Registry, in_parallel};
use crate::topic::{Owner, Topic};

impl Registry {
    /// Loads all topics of the data path. Returns the highest message id found.
    ///
    /// # Errors
    ///
    /// The data path cannot be read. Damage inside a topic is only logged.
    pub fn load(self: &Arc<Self>) -> io::Result<u64> {
        let mut names = Vec::new();
        for name in self.data_path.topics()? {
            match TopicName::new(&name) {
                Ok(name) => names.push(name),
                Err(_) => warn!(name, "directory with an invalid topic name skipped"),
            }
        }
        // The first checkpoint must not remove what the last process has held.
        self.review_hold(u64::MAX);
        self.startup.begin("topics loaded", names.len() as u64);
        let highest_id = AtomicU64::new(0);
        let failed = parking_lot::Mutex::new(None);
        in_parallel(&names, |name| {
            if self.startup.is_cancelled() || failed.lock().is_some() {
                return;
            }
            match self.load_topic(name) {
                Ok((topic, highest)) => {
                    highest_id.fetch_max(highest, Ordering::Relaxed);
                    self.executor().adopt_topic(&topic);
                    self.loaded(topic);
                }
                Err(error) => *failed.lock() = Some(error),
            }
        });
        match failed.into_inner() {
            Some(error) => Err(error),
            None if self.startup.is_cancelled() => Err(io::ErrorKind::Interrupted.into()),
            None => Ok(highest_id.into_inner()),
        }
    }

    /// Loads a topic. Also returns the highest message id found.
    ///
    /// # Errors
    ///
    /// A file cannot be read. The error names the topic and the file.
    pub(crate) fn load_topic(self: &Arc<Self>, name: &TopicName) -> io::Result<(Arc<Topic>, u64)> {
        let dir = self.data_path.topic_dir(name);
        let options = self.file_options(name);
        let settings = Arc::clone(&self.settings);
        let now = self.clock.now();
        let owner = Owner { name, registry: self };
        let loaded = StoredTopic::load(name.clone(), dir.files(), options, settings, now, &owner);
        let place = format!("topic {name} in {}", dir.path().display());
        let in_place = |error: io::Error| io::Error::new(error.kind(), format!("{place}: {error}"));
        let (core, highest_id) = loaded.map_err(in_place)?;
        let topic = Topic::new(name.clone(), core, Some(dir), Arc::clone(self));
        topic.storage().recall_ids().map_err(in_place)?;
        Ok((topic, highest_id))
    }

    fn loaded(&self, topic: Arc<Topic>) {
        self.cluster.topic_loaded(topic.name(), &topic.channels().names());
        topic.expire();
        self.active.insert(&topic);
        self.topics.insert(topic.name().clone(), topic);
        self.startup.advance(1);
    }
}
