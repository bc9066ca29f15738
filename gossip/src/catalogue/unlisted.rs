//! The topics and channels that this node's nsqd has, although a lookup port has deleted them.
//!
//! In NSQ such a deletion concerns one nsqlookupd, and the others go on listing the topic. Here it
//! concerns all lookups, so consumers would not find the messages that are published afterwards.

use grapevine_protocol::Moment;

use super::Catalogue;
use crate::node_state::{Key, ProducerId, Value};

impl Catalogue {
    /// Registers the unlisted names of `topic` again.
    pub(crate) fn relist(&mut self, topic: &str, now: Moment) {
        for key in self.take_unlisted(topic, None) {
            self.write(key, Some(Value::REGISTERED), now);
        }
    }

    /// Takes the unlisted names of a topic, or of one of its channels.
    pub(crate) fn take_unlisted(&mut self, topic: &str, channel: Option<&str>) -> Vec<Key> {
        let is_meant = |key: &&Key| channel.is_none_or(|channel| *key.channel == *channel);
        let keys = Vec::from_iter(self.unlisted_in(topic).filter(is_meant).cloned());
        for key in &keys {
            self.unlisted.remove(key);
            self.mark_dirty(&key.topic);
        }
        keys
    }

    pub(super) fn has_unlisted(&self, topic: &str) -> bool {
        self.unlisted_in(topic).next().is_some()
    }

    fn unlisted_in(&self, topic: &str) -> impl Iterator<Item = &Key> {
        // Most nodes have no such names, and then need no key to search with.
        let first = (!self.unlisted.is_empty()).then(|| Key::new(ProducerId::NSQD, topic, ""));
        let from_first = first.into_iter().flat_map(|first| self.unlisted.range(first..));
        from_first.take_while(move |key| *key.topic == *topic)
    }
}
