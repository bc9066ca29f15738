//! The answers to `/lookup`, made from the catalogue and readable from any thread.
//!
//! A *row* is the answer for one topic, made from all node states. The *view* has all rows of a
//! node, and the HTTP API reads it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use dashmap::DashMap;
use grapevine_protocol::documents::{DebugProducer, NEVER_TOMBSTONED};
use grapevine_protocol::{is_ephemeral, is_grapevine_version};

use crate::node_state::Name;
use crate::producer::{Producer, ProducerRecord};

/// The answer to `/lookup?topic=`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Lookup {
    /// Channel names, sorted.
    pub channels: Vec<String>,
    /// Live producers that are not tombstoned for the topic, sorted by address, each once.
    pub producers: Vec<Arc<Producer>>,
}

/// One producer of `/nodes`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NodeEntry {
    /// The producer.
    pub producer: Arc<Producer>,
    /// Its topics, sorted, and whether it is tombstoned for each.
    pub topics: Vec<(String, bool)>,
}

/// Receives the topics whose answers may have changed.
pub trait TopicListener: std::fmt::Debug + Send + Sync {
    /// The answer for `topic` may have changed; the view shows it already. Must not block.
    fn changed(&self, topic: &str);
}

/// The topics, channels and producers of the cluster, as this node sees them.
///
/// Only the gossip core writes the view, and readers never wait for gossip. Guards never leave this
/// file: callers get owned values, sorted.
#[derive(Debug)]
pub struct LookupView {
    topics: DashMap<Name, Arc<TopicRow>>,
    producers: ArcSwap<Vec<Arc<ProducerRecord>>>,
    started: Instant,
    /// Nanoseconds from `started` to the last digest exchange; `u64::MAX` before the first.
    exchanged: AtomicU64,
    listener: Arc<dyn TopicListener>,
}

impl LookupView {
    #[cfg_attr(not(feature = "agent"), allow(dead_code, reason = "only the agent makes one"))]
    pub(crate) fn new(started: Instant, listener: Arc<dyn TopicListener>) -> Self {
        Self {
            listener,
            topics: DashMap::new(),
            producers: ArcSwap::default(),
            started,
            exchanged: AtomicU64::new(u64::MAX),
        }
    }

    /// Channels and producers of `topic`; `None` if no node has registered it, nor its name.
    pub fn lookup(&self, topic: &str) -> Option<Lookup> {
        self.row(topic).map(|row| row.lookup())
    }

    /// Whether any node has registered a topic, or its name.
    pub fn has_topic(&self, topic: &str) -> bool {
        self.row(topic).is_some()
    }

    /// Every topic name, sorted.
    pub fn topics(&self) -> Vec<String> {
        let mut names: Vec<String> =
            self.topics.iter().map(|entry| entry.key().to_string()).collect();
        names.sort_unstable();
        names
    }

    /// How many topics there are.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Channel names of `topic`, sorted; empty if the topic is unknown.
    pub fn channels(&self, topic: &str) -> Vec<String> {
        self.row(topic).map(|row| row.channel_names()).unwrap_or_default()
    }

    /// The channels to create before the first message of a topic that is new to this node. These
    /// are the topic's channels in the cluster, without ephemeral ones.
    pub fn channels_for_new_topic(&self, topic: &str) -> Vec<String> {
        self.row(topic).map(|row| row.channels_for_new_topic()).unwrap_or_default()
    }

    /// Whether producers have a channel, and none of them is a stock nsqd.
    pub fn is_only_at_grapevine_nodes(&self, topic: &str, channel: &str) -> bool {
        let Some(row) = self.row(topic) else { return false };
        row.channels.get(channel).is_some_and(|ChannelProducers { records, .. }| {
            !records.is_empty()
                && records.iter().all(|it| is_grapevine_version(&it.producer.version))
        })
    }

    /// Every live producer that is not draining, once, sorted by address, with its topics.
    pub fn nodes(&self) -> Vec<NodeEntry> {
        let mut topics: BTreeMap<String, BTreeMap<String, bool>> = BTreeMap::new();
        for entry in &self.topics {
            for registered in &entry.value().producers {
                topics
                    .entry(registered.record.producer.address())
                    .or_default()
                    .insert(entry.key().to_string(), registered.tombstoned_at.is_some());
            }
        }
        let producers = self.producers.load_full();
        producers
            .iter()
            .filter(|record| record.active && !record.draining)
            .map(|record| NodeEntry {
                producer: Arc::clone(&record.producer),
                topics: topics
                    .remove(&record.producer.address())
                    .unwrap_or_default()
                    .into_iter()
                    .collect(),
            })
            .collect()
    }

    /// The registration table as `/debug` shows it: keys are `client::`, `topic:<topic>:` and
    /// `channel:<topic>:<channel>`; keys without producers are left out.
    pub fn debug(&self) -> BTreeMap<String, Vec<DebugProducer>> {
        let mut table: BTreeMap<String, Vec<DebugProducer>> = BTreeMap::new();
        let clients: Vec<_> =
            self.producers.load().iter().map(|record| registration(record, None)).collect();
        table.insert("client::".to_owned(), clients);
        for entry in &self.topics {
            let topic = entry.key();
            let row = entry.value();
            let producers = row.producers.iter();
            table.insert(
                format!("topic:{topic}:"),
                producers.map(|p| registration(&p.record, p.tombstoned_at)).collect(),
            );
            for (channel, producers) in &row.channels {
                let records = producers.records.iter();
                table.insert(
                    format!("channel:{topic}:{channel}"),
                    records.map(|record| registration(record, None)).collect(),
                );
            }
        }
        table.retain(|_, registrations| !registrations.is_empty());
        table
    }

    /// Time since this node last compared its catalogue with another's; `None` before the first.
    pub fn gossip_age(&self) -> Option<Duration> {
        let at = self.exchanged.load(Ordering::Relaxed);
        (at != u64::MAX).then(|| self.started.elapsed().saturating_sub(Duration::from_nanos(at)))
    }

    /// The number of producers. It changes when a node leaves the view or returns to it.
    pub fn producer_count(&self) -> usize {
        self.producers.load().len()
    }

    pub(crate) fn set_topic(&self, topic: &Name, row: Option<TopicRow>) {
        match row {
            Some(row) => {
                self.topics.insert(Arc::clone(topic), Arc::new(row));
            }
            None => {
                self.topics.remove(topic);
            }
        }
        self.listener.changed(topic);
    }

    pub(crate) fn set_producers(&self, producers: Vec<Arc<ProducerRecord>>) {
        self.producers.store(Arc::new(producers));
    }

    pub(crate) fn set_exchanged(&self, nanos: u64) {
        self.exchanged.store(nanos, Ordering::Relaxed);
    }

    fn row(&self, topic: &str) -> Option<Arc<TopicRow>> {
        self.topics.get(topic).map(|entry| Arc::clone(entry.value()))
    }
}

/// One registration of `/debug`. As in nsqlookupd, its id is the remote address.
fn registration(record: &ProducerRecord, tombstoned_at: Option<i64>) -> DebugProducer {
    let producer = Producer::clone(&record.producer);
    DebugProducer {
        broadcast_address: producer.broadcast_address,
        hostname: producer.hostname,
        http_port: producer.http_port.into(),
        id: producer.remote_address,
        last_update: record.last_update_ns,
        tcp_port: producer.tcp_port.into(),
        tombstoned: tombstoned_at.is_some(),
        tombstoned_at: tombstoned_at.unwrap_or(NEVER_TOMBSTONED),
        topology_region: producer.topology_region,
        topology_zone: producer.topology_zone,
        version: producer.version,
    }
}

/// Channels and producers of one topic, ready to be shown.
#[derive(Clone, Debug, Default)]
pub struct TopicRow {
    /// Channel names with the producers that have them.
    channels: BTreeMap<Name, ChannelProducers>,
    /// Producers of the topic by address, each once.
    pub(crate) producers: Vec<Registered>,
}

/// A producer of a topic.
#[derive(Clone, Debug)]
pub(crate) struct Registered {
    pub(crate) record: Arc<ProducerRecord>,
    pub(crate) tombstoned_at: Option<i64>,
}

/// The producers that have a channel, each address once, in the order in which they were found.
#[derive(Clone, Debug, Default)]
struct ChannelProducers {
    records: Vec<Arc<ProducerRecord>>,
    /// Indexes into `records`, sorted by address; empty for one record. They keep `add` fast: each
    /// change of a topic rebuilds its row, and a channel may have thousands of producers.
    by_address: Vec<u32>,
}

impl ChannelProducers {
    fn add(&mut self, record: &Arc<ProducerRecord>) {
        let Self { records, by_address } = self;
        if records.is_empty() {
            return records.push(Arc::clone(record));
        }
        if by_address.is_empty() {
            by_address.push(0);
        }
        let found = by_address.binary_search_by(|&place| {
            records[place as usize].producer.cmp_address(&record.producer)
        });
        if let Err(at) = found {
            by_address.insert(at, records.len() as u32);
            records.push(Arc::clone(record));
        }
    }
}

impl TopicRow {
    fn channel_names(&self) -> Vec<String> {
        self.channels.keys().map(|name| name.to_string()).collect()
    }

    /// Channel names, sorted.
    pub fn channels(&self) -> impl Iterator<Item = &str> {
        self.channels.keys().map(|name| &**name)
    }

    /// See [`LookupView::channels_for_new_topic`].
    pub fn channels_for_new_topic(&self) -> Vec<String> {
        self.channels().filter(|name| !is_ephemeral(name)).map(str::to_owned).collect()
    }

    /// The answer to `/lookup`, for nodes and simulated nodes.
    pub fn lookup(&self) -> Lookup {
        let visible =
            self.producers.iter().filter(|p| p.record.active && p.tombstoned_at.is_none());
        Lookup {
            channels: self.channel_names(),
            producers: visible.map(|p| Arc::clone(&p.record.producer)).collect(),
        }
    }

    /// Adds a registration. A producer that is registered at several owners is listed once, and a
    /// tombstone at one of them hides it.
    pub(crate) fn add_producer(&mut self, record: &Arc<ProducerRecord>, tombstoned: Option<i64>) {
        let producer = &record.producer;
        match self.producers.binary_search_by(|p| p.record.producer.cmp_address(producer)) {
            Ok(at) => {
                let known = &mut self.producers[at];
                known.tombstoned_at = known.tombstoned_at.max(tombstoned);
                if record.active && !known.record.active {
                    known.record = Arc::clone(record);
                }
            }
            Err(at) => self
                .producers
                .insert(at, Registered { record: Arc::clone(record), tombstoned_at: tombstoned }),
        }
    }

    pub(crate) fn add_channel(&mut self, channel: &Name, record: Option<&Arc<ProducerRecord>>) {
        let producers = self.channels.entry(Arc::clone(channel)).or_default();
        if let Some(record) = record {
            producers.add(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::KeyIds;

    fn record(host: u32, tcp_port: u16) -> Arc<ProducerRecord> {
        let broadcast_address = format!("10.{}.{}.1", host / 256, host % 256);
        let producer = Arc::new(Producer { broadcast_address, tcp_port, ..Producer::default() });
        let active = true;
        let draining = false;
        let keys = KeyIds::default();
        Arc::new(ProducerRecord { producer, active, draining, last_update_ns: 0, keys, wire: 0 })
    }

    #[test]
    fn a_channel_has_each_address_once_in_the_order_it_was_found() {
        let channel = Name::from("c");
        let mut row = TopicRow::default();
        let mut want: Vec<Arc<ProducerRecord>> = Vec::new();
        for step in 0..600_u32 {
            // Addresses in no order, some of them repeated.
            let found = record(step * 389 % 97, 4150 + (step % 3) as u16);
            row.add_channel(&channel, Some(&found));
            if want.iter().all(|known| known.producer.address() != found.producer.address()) {
                want.push(found);
            }
        }
        row.add_channel(&channel, None);
        let got = &row.channels[&channel].records;
        assert_eq!(got.len(), 97 * 3);
        assert!(got.iter().zip(&want).all(|(got, want)| Arc::ptr_eq(got, want)));
    }
}
