//! The row of a topic as it follows from all keys at once, with the producers of each channel.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_protocol::documents::{DebugProducer, NEVER_TOMBSTONED};
use grapevine_protocol::is_ephemeral;

use super::Lookup;
use crate::node_state::Name;
use crate::producer::{Producer, ProducerRecord};

/// One registration of `/debug`. As in nsqlookupd, its id is the remote address.
pub(crate) fn debug_producer(record: &ProducerRecord, tombstoned_at: Option<i64>) -> DebugProducer {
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
    producers: Vec<Registered>,
}

/// A producer of a topic.
#[derive(Clone, Debug)]
struct Registered {
    record: Arc<ProducerRecord>,
    tombstoned_at: Option<i64>,
}

/// The producers that have a channel, each address once, in the order in which they were found.
#[derive(Clone, Debug, Default)]
struct ChannelProducers {
    records: Vec<Arc<ProducerRecord>>,
    /// Indexes into `records`, sorted by address; empty for one record. They keep `add` fast,
    /// because a channel may have thousands of producers.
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

    /// See [`Rows::channels_for_new_topic`](super::Rows::channels_for_new_topic).
    pub fn channels_for_new_topic(&self) -> Vec<String> {
        self.channels().filter(|name| !is_ephemeral(name)).map(str::to_owned).collect()
    }

    /// The answer to `/lookup`.
    pub fn lookup(&self) -> Lookup {
        let visible =
            self.producers.iter().filter(|p| p.record.active && p.tombstoned_at.is_none());
        Lookup {
            channels: self.channel_names(),
            producers: visible.map(|p| Arc::clone(&p.record.producer)).collect(),
        }
    }

    /// Adds the registrations of this row to the table of `/debug`.
    pub fn add_to_debug(&self, topic: &str, table: &mut BTreeMap<String, Vec<DebugProducer>>) {
        let producers =
            self.producers.iter().map(|it| debug_producer(&it.record, it.tombstoned_at));
        table.insert(format!("topic:{topic}:"), producers.collect());
        for (channel, producers) in &self.channels {
            let records = producers.records.iter().map(|record| debug_producer(record, None));
            table.insert(format!("channel:{topic}:{channel}"), records.collect());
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
