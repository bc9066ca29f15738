//! The rows of all topics, which one thread changes and any thread reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use dashmap::{DashMap, DashSet, Entry};
use grapevine_protocol::documents::LookupAnswer;
use grapevine_protocol::is_ephemeral;

use super::counted_row::CountedRow;
use super::listings::Listings;
use super::{Lookup, NodeEntry};
use crate::NodeId;
use crate::node_state::Name;
use crate::producer::{Producer, ProducerRecord};

/// The topics, channels and producers of the cluster, as one node sees them.
///
/// Only [`Catalogue::publish`](crate::catalogue::Catalogue::publish) writes them. Guards never
/// leave this file: callers get owned values, sorted.
#[derive(Debug, Default)]
pub struct Rows {
    topics: DashMap<Name, CountedRow>,
    producers: ArcSwap<Listings>,
    /// The topics in which a lookup port has deleted names that this node's nsqd still has.
    unlisted: DashSet<Name>,
    /// The size of `unlisted`, which every publish reads.
    unlisted_count: AtomicUsize,
}

impl Rows {
    /// Channels and producers of `topic`; `None` if no node has registered it, nor its name.
    pub fn lookup(&self, topic: &str) -> Option<Lookup> {
        self.read(topic, CountedRow::lookup)
    }

    /// The same as the body of `/lookup`. It is made only once after each change of the topic.
    pub fn answer(&self, topic: &str) -> Option<LookupAnswer> {
        self.read(topic, CountedRow::answer)
    }

    /// The producers of [`lookup`](Self::lookup).
    pub fn producers(&self, topic: &str) -> Vec<Arc<Producer>> {
        self.read(topic, CountedRow::producers).unwrap_or_default()
    }

    /// The nodes of [`lookup`](Self::lookup) that
    /// [take the legs of lookup consumers](ProducerRecord::is_current_release).
    pub fn nodes_for_legs(&self, topic: &str) -> Option<Vec<NodeId>> {
        self.read(topic, CountedRow::nodes_for_legs)
    }

    /// Whether any node has registered a topic, or its name.
    pub fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// Whether any node has registered a channel, or its name.
    pub fn has_channel(&self, topic: &str, channel: &str) -> bool {
        self.read(topic, |row| row.has_channel(channel)).unwrap_or(false)
    }

    /// Every topic name, sorted.
    pub fn topics(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.topics.iter().map(|entry| entry.key().to_string()));
        names.sort_unstable();
        names
    }

    /// How many topics there are.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Channel names of `topic`, sorted; empty if the topic is unknown.
    pub fn channels(&self, topic: &str) -> Vec<String> {
        self.read(topic, CountedRow::channels).unwrap_or_default()
    }

    /// The channels to create before the first message of a topic that is new to this node. These
    /// are the topic's channels in the cluster, without ephemeral ones.
    pub fn channels_for_new_topic(&self, topic: &str) -> Vec<String> {
        let mut channels = self.channels(topic);
        channels.retain(|name| !is_ephemeral(name));
        channels
    }

    /// Whether producers have a channel, and none of them is a stock nsqd.
    pub fn is_only_at_grapevine_nodes(&self, topic: &str, channel: &str) -> bool {
        self.read(topic, |row| row.is_only_at_grapevine_nodes(channel)).unwrap_or(false)
    }

    /// Every live producer that is not draining, once, sorted by address, with its topics.
    pub fn nodes(&self) -> Vec<NodeEntry> {
        let listed = self.records().into_iter().filter(|record| record.active && !record.draining);
        let entry = |producer| NodeEntry { producer, topics: Vec::new() };
        let mut nodes = Vec::from_iter(listed.map(|record| entry(Arc::clone(&record.producer))));
        for row in &self.topics {
            for (record, is_tombstoned) in row.all_producers() {
                let found = nodes.binary_search_by(|it| it.producer.cmp_address(&record.producer));
                if let Ok(at) = found {
                    nodes[at].topics.push((row.key().to_string(), is_tombstoned));
                }
            }
        }
        for node in &mut nodes {
            node.topics.sort_unstable();
        }
        nodes
    }

    /// Every producer that may be shown, each address once, in order of address.
    pub fn records(&self) -> Vec<Arc<ProducerRecord>> {
        self.producers.load().of_cluster().cloned().collect()
    }

    /// A number that changes when a producer leaves the view or returns to it.
    pub fn producer_count(&self) -> usize {
        self.producers.load().len()
    }

    /// Whether a lookup port has deleted `topic` or one of its channels, although this node's nsqd
    /// still has it. `Registrar::announce_again` undoes that.
    pub fn is_unlisted(&self, topic: &str) -> bool {
        self.unlisted_count.load(Ordering::Relaxed) > 0 && self.unlisted.contains(topic)
    }

    /// Lets `change` change the row of `topic`. Readers see all of its steps at once.
    pub(crate) fn change_row<T>(
        &self,
        topic: &Name,
        change: impl FnOnce(&mut CountedRow) -> T,
    ) -> T {
        let mut row = match self.topics.entry(Arc::clone(topic)) {
            Entry::Occupied(row) => row,
            Entry::Vacant(place) => place.insert_entry(CountedRow::default()),
        };
        let result = change(row.get_mut());
        if row.get().is_empty() {
            row.remove();
        }
        result
    }

    pub(crate) fn change_producers(&self, change: impl FnOnce(&mut Listings)) {
        let mut producers = Listings::clone(&self.producers.load());
        change(&mut producers);
        self.producers.store(Arc::new(producers));
    }

    pub(crate) fn set_unlisted(&self, topic: &Name, is_unlisted: bool) {
        if is_unlisted && self.unlisted.insert(Arc::clone(topic)) {
            self.unlisted_count.fetch_add(1, Ordering::Relaxed);
        } else if !is_unlisted && self.is_unlisted(topic) {
            self.unlisted.remove(topic);
            self.unlisted_count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn read<T>(&self, topic: &str, read: impl FnOnce(&CountedRow) -> T) -> Option<T> {
        self.topics.get(topic).map(|row| read(&row))
    }
}
