//! Adds up the topics of several nodes, in the form of one nsqd's `/stats`.
//!
//! The admin's sums have nsqadmin's form, which lacks fields that exporters read.

use std::collections::BTreeMap;

use grapevine_protocol::documents::{
    ChannelStats, ClientStats, E2eLatency, ReplicationStats, TopicStats,
};

/// The sums for each topic and channel, sorted by name.
pub(super) fn sum_topics(topics: impl Iterator<Item = TopicStats>) -> Vec<TopicStats> {
    let by_name = grouped(topics, |topic| &topic.topic_name);
    by_name.into_iter().map(|(name, parts)| sum_topic(name, parts)).collect()
}

fn grouped<T>(items: impl Iterator<Item = T>, name: fn(&T) -> &String) -> BTreeMap<String, Vec<T>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for item in items {
        groups.entry(name(&item).clone()).or_default().push(item);
    }
    groups
}

fn sum_topic(topic_name: String, parts: Vec<TopicStats>) -> TopicStats {
    let mut sum = TopicStats { topic_name, paused: true, ..TopicStats::default() };
    let mut channels = Vec::new();
    for part in parts {
        sum.depth += part.depth;
        sum.backend_depth += part.backend_depth;
        sum.message_count += part.message_count;
        sum.message_bytes += part.message_bytes;
        sum.paused &= part.paused;
        add_latency(&mut sum.e2e_processing_latency, part.e2e_processing_latency);
        sum.replication = sum.replication.into_iter().chain(part.replication).reduce(add_replicas);
        channels.extend(part.channels);
    }
    let by_name = grouped(channels.into_iter(), |channel| &channel.channel_name);
    sum.channels = by_name.into_iter().map(|(name, parts)| sum_channel(name, parts)).collect();
    sum
}

fn sum_channel(channel_name: String, parts: Vec<ChannelStats>) -> ChannelStats {
    let mut sum = ChannelStats { channel_name, paused: true, ..ChannelStats::default() };
    let mut clients = Vec::new();
    for part in parts {
        sum.depth += part.depth;
        sum.backend_depth += part.backend_depth;
        sum.in_flight_count += part.in_flight_count;
        sum.deferred_count += part.deferred_count;
        sum.message_count += part.message_count;
        sum.zone_local_msg_count += part.zone_local_msg_count;
        sum.region_local_msg_count += part.region_local_msg_count;
        sum.global_msg_count += part.global_msg_count;
        sum.requeue_count += part.requeue_count;
        sum.timeout_count += part.timeout_count;
        sum.client_count += part.client_count;
        clients.extend(part.clients.into_iter().flatten());
        // KEDA ignores the depth of a paused channel, and would stop workers that are needed.
        sum.paused &= part.paused;
        add_latency(&mut sum.e2e_processing_latency, part.e2e_processing_latency);
    }
    sum.clients = Some(merge_legs(clients));
    sum
}

/// Lists each consumer once. One behind a gateway has a connection to each node, and all of these
/// name its address as their `origin`.
fn merge_legs(connections: Vec<ClientStats>) -> Vec<ClientStats> {
    let mut consumers = Vec::new();
    let mut behind_gateways = BTreeMap::<_, ClientStats>::new();
    for leg in connections {
        if leg.origin.is_empty() {
            consumers.push(leg);
            continue;
        }
        let key = (leg.origin.clone(), leg.client_id.clone(), leg.hostname.clone());
        match behind_gateways.get_mut(&key) {
            Some(sum) => add_leg(sum, &leg),
            None => drop(behind_gateways.insert(key, leg)),
        }
    }
    consumers.extend(behind_gateways.into_values());
    consumers
}

const fn add_leg(sum: &mut ClientStats, leg: &ClientStats) {
    sum.ready_count += leg.ready_count;
    sum.in_flight_count += leg.in_flight_count;
    sum.message_count += leg.message_count;
    sum.finish_count += leg.finish_count;
    sum.requeue_count += leg.requeue_count;
}

/// Percentiles cannot be added. That of the slowest node is an upper limit for the cluster's.
fn add_latency(sum: &mut E2eLatency, part: E2eLatency) {
    sum.count += part.count;
    for percentile in part.percentiles.into_iter().flatten() {
        let known = sum.percentiles.get_or_insert_default();
        match known.iter_mut().find(|it| it.quantile == percentile.quantile) {
            Some(same) => same.value = same.value.max(percentile.value),
            None => known.push(percentile),
        }
    }
}

fn add_replicas(sum: ReplicationStats, part: ReplicationStats) -> ReplicationStats {
    ReplicationStats {
        replicas: sum.replicas.max(part.replicas),
        copies_min: sum.copies_min.min(part.copies_min),
        degraded: sum.degraded + part.degraded,
        refused: sum.refused + part.refused,
        behind: sum.behind + part.behind,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn sums_of(topics: Value) -> Vec<TopicStats> {
        sum_topics(serde_json::from_value::<Vec<TopicStats>>(topics).unwrap().into_iter())
    }

    #[test]
    fn topics_and_channels_are_added_by_name() {
        let sums = sums_of(json!([
            { "topic_name": "b", "depth": 7 },
            { "topic_name": "a", "message_bytes": 1, "channels": [
                { "channel_name": "d", "depth": 1 },
                { "channel_name": "c", "depth": 2, "client_count": 1, "clients": [{}] },
            ]},
            { "topic_name": "a", "message_bytes": 2, "channels": [
                { "channel_name": "c", "depth": 3, "client_count": 1 },
            ]},
        ]));
        let [a, b] = &sums[..] else { panic!("{sums:?}") };
        assert_eq!((&*a.topic_name, a.message_bytes, b.depth), ("a", 3, 7));
        let [c, d] = &a.channels[..] else { panic!("{sums:?}") };
        assert_eq!((c.depth, c.client_count, d.depth), (5, 2, 1));
    }

    #[test]
    fn the_legs_of_a_consumer_are_one_client() {
        let leg = json!({ "origin": "10.0.0.7:51234", "finish_count": 2 });
        let node = json!({ "channels": [{ "clients": [leg, { "finish_count": 1 }] }] });
        let channel = sums_of(json!([node, node])).remove(0).channels.remove(0);
        let finished = Vec::from_iter(channel.clients.unwrap().iter().map(|it| it.finish_count));
        assert_eq!(finished, [1, 1, 4]);
    }

    #[test]
    fn a_channel_is_paused_if_no_node_delivers_and_as_slow_as_its_slowest_node() {
        let node = |paused, value| {
            let latency = json!({ "count": 1, "percentiles": [{ "quantile": 1, "value": value }] });
            json!({ "channels": [{ "paused": paused, "e2e_processing_latency": latency }] })
        };
        let channel = sums_of(json!([node(true, 9), node(false, 4)])).remove(0).channels.remove(0);
        assert!(!channel.paused);
        assert_eq!(channel.e2e_processing_latency.percentiles.unwrap()[0].value, 9.0);
        assert!(sums_of(json!([node(true, 9), node(true, 4)]))[0].channels[0].paused);
    }
}
