//! The rows of the lookup view, each made from all node states.
//!
//! A node answers lookups from rows that change by the key (`view_changes`). These are the oracle
//! for them, and also know the producers of each channel.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_protocol::is_ephemeral;

use super::{Catalogue, RemoteState};
use crate::NodeId;
use crate::node_state::{NodeState, ProducerId, Value};
use crate::producer::ProducerRecord;
use crate::view::TopicRow;

impl Catalogue {
    /// The row of `topic`; `None` if this node knows neither the topic nor its name.
    pub fn row(&self, topic: &str) -> Option<TopicRow> {
        let mut row = TopicRow::default();
        let mut any = false;
        for owner in self.owners(topic) {
            let Some(node_state) = self.node_state(owner) else { continue };
            let shown = self.shows(owner);
            // Keys are sorted by producer, so one lookup of its record serves them all.
            let mut last: Option<(ProducerId, Option<&Arc<ProducerRecord>>)> = None;
            for (key, entry) in node_state.topic(topic) {
                let Some(value) = entry.value.as_ref() else { continue };
                let Some(Value::Registered { tombstoned_at_ns }) = self
                    .change_requests
                    .with_requests_applied(owner, node_state.epoch, key, entry.ver, value)
                else {
                    continue;
                };
                let known = last.filter(|(producer, _)| shown && *producer == key.producer);
                let record = match known {
                    Some((_, record)) => record,
                    None if shown => record_of(node_state, key.producer),
                    None => None,
                };
                last = Some((key.producer, record));
                if !shown && (is_ephemeral(&key.topic) || is_ephemeral(&key.channel)) {
                    continue;
                }
                any = true;
                if !key.channel.is_empty() {
                    row.add_channel(&key.channel, record);
                } else if let Some(record) = record {
                    row.add_producer(record, tombstoned_at_ns);
                }
            }
        }
        for name in self.unregistered_names(topic) {
            any = true;
            if !name.channel.is_empty() {
                row.add_channel(&name.channel, None);
            }
        }
        any.then_some(row)
    }

    /// Every producer that may be shown, each address once, in order of address.
    ///
    /// Several nodes may share an address, as behind a load balancer. Active ones that do not drain
    /// are preferred, then the lowest node id, so that all nodes list the same record.
    pub fn producers(&self) -> Vec<Arc<ProducerRecord>> {
        let mut by_address: BTreeMap<String, (_, &Arc<ProducerRecord>)> = BTreeMap::new();
        let shown = self.remote_states.iter().filter(|(_, r)| r.is_shown());
        let shown = shown.map(|(&owner, r)| (owner, &r.node_state));
        for (owner, node_state) in std::iter::once((self.me, &self.own)).chain(shown) {
            for (_, entry) in node_state.topic("") {
                let Some(Value::Producer(record)) = &entry.value else { continue };
                if !is_listed(record) {
                    continue;
                }
                let found = ((record.active, !record.draining, Reverse(owner)), record);
                let known = by_address.entry(record.producer.address()).or_insert(found);
                if found.0 > known.0 {
                    *known = found;
                }
            }
        }
        by_address.into_values().map(|(_, record)| Arc::clone(record)).collect()
    }

    pub(super) fn shows(&self, owner: NodeId) -> bool {
        owner == self.me || self.remote_states.get(&owner).is_some_and(RemoteState::is_shown)
    }
}

/// The record of a producer that is listed.
pub(super) fn record_of(
    node_state: &NodeState,
    producer: ProducerId,
) -> Option<&Arc<ProducerRecord>> {
    node_state.record(producer).filter(|record| is_listed(record))
}

/// Whether a producer is listed. One without ports does not serve clients yet.
fn is_listed(record: &ProducerRecord) -> bool {
    record.producer.stores_messages()
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::Moment;

    use super::*;
    use crate::config::Timings;
    use crate::node_state::{Delta, Key, Op};
    use crate::producer::{KeyIds, Producer};

    /// What node `me` lists if nodes 1 and 2 publish these records.
    fn listed(me: u64, records: [&ProducerRecord; 2]) -> Vec<Arc<ProducerRecord>> {
        let mut catalogue = Catalogue::new(NodeId(me), 1, &Timings::default());
        for (node, record) in (1..).zip(records) {
            let value = Some(Value::Producer(Arc::new(record.clone())));
            let key = Key::record(ProducerId::NSQD);
            if node == me {
                catalogue.write(key, value, Moment(1));
                continue;
            }
            catalogue.member_up(NodeId(node), 1);
            let ops = vec![Op { ver: 1, key, value }];
            catalogue.apply_delta(NodeId(node), &Delta { epoch: 1, from: 0, to: 1, floor: 0, ops });
        }
        catalogue.producers()
    }

    #[test]
    fn nodes_behind_one_address_give_one_answer_whichever_drains() {
        let record = |hostname: &str, active, draining| {
            let producer = Arc::new(Producer {
                hostname: hostname.to_owned(),
                broadcast_address: "nsqd.example.org".to_owned(),
                tcp_port: 4150,
                ..Producer::default()
            });
            let keys = KeyIds::default();
            ProducerRecord { producer, active, draining, last_update_ns: 0, keys, wire: 0 }
        };
        let states = [(true, false), (true, true), (false, false)];
        for (first, second) in (0..3).flat_map(|one| (0..3).map(move |other| (one, other))) {
            let records = [("a", states[first]), ("b", states[second])]
                .map(|(hostname, (active, draining))| record(hostname, active, draining));
            let best = Arc::new(records[usize::from(second < first)].clone());
            for me in 1..=3 {
                assert_eq!(listed(me, records.each_ref()), [Arc::clone(&best)], "node {me}");
            }
        }
    }
}
