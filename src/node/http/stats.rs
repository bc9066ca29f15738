//! `/stats`: the statistics of this node, as JSON or for people.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_auth::http_auth::Visitor;
use grapevine_broker::{
    ChannelStats as BrokerChannel, ConsumerId, ConsumerStats, TopicStats as BrokerTopic,
};
use grapevine_clock::wall_ns;
use grapevine_http::{ApiError, Query, json, text};
use grapevine_protocol::documents::{
    ChannelStats, ClientStats, E2eLatency, Percentile, PubCount, StatsDocument, StatsTextHead,
    StatsTotals, TopicStats, stats_text,
};
use grapevine_protocol::{TopicName, VERSION};
use hdrhistogram::Histogram;
use http::Extensions;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::status::WithDrain;
use crate::statistics::{latency_ns, memory};
use crate::{Client, Node};

/// `GET /stats`. Unknown names are no error; they match nothing.
///
/// `topics=a,b` is an extension: these topics, and sums over all. A stock nsqd ignores it.
///
/// Source: `doStats`, nsqd/http.go, and `GetStats`, nsqd/stats.go (nsq 3103474b).
pub(super) async fn stats(
    State(node): State<Arc<Node>>,
    extensions: Extensions,
    query: Query,
) -> Result<Response, ApiError> {
    let mut document = of_node(&node, &Filter::of(&query, &extensions)).await;
    document.memory = is_wanted(&query, "include_mem").then(memory).flatten();
    select_topics(&mut document, &query);
    if query.first("format") == Some("json") {
        let draining = node.registry.is_draining();
        return Ok(json(&WithDrain { document, draining }));
    }
    Ok(as_text(&document))
}

/// Applies `topics=a,b`.
pub(super) fn select_topics(document: &mut StatsDocument, query: &Query) {
    if let Some(wanted) = query.first("topics") {
        let wanted: BTreeSet<&str> = wanted.split(',').collect();
        let mut topics = document.topics.take().unwrap_or_default();
        document.totals = Some(StatsTotals::of(&topics));
        topics.retain(|topic| wanted.contains(topic.topic_name.as_str()));
        document.topics = Some(topics);
    }
}

/// The answer without `format=json`.
pub(super) fn as_text(document: &StatsDocument) -> Response {
    let now_ns = wall_ns();
    let start_time = go_rfc3339(document.start_time, &TimeZone::system());
    let head = StatsTextHead {
        start_time: &start_time,
        uptime_ns: now_ns.saturating_sub(document.start_time.saturating_mul(NS_PER_SECOND)),
        now: now_ns / NS_PER_SECOND,
    };
    text(stats_text(document, &head))
}

const NS_PER_SECOND: i64 = 1_000_000_000;

/// Unix seconds as Go's `time.RFC3339` shows them in `zone`: `Z` where the offset is zero.
fn go_rfc3339(seconds: i64, zone: &TimeZone) -> String {
    let time = Timestamp::from_second(seconds).unwrap_or_default();
    let offset = zone.to_offset(time);
    if offset.is_zero() { time.to_string() } else { time.display_with_offset(offset).to_string() }
}

/// Filter of a `/stats` request. An empty name matches all.
#[derive(Clone, Debug)]
pub(super) struct Filter {
    pub(super) topic: String,
    pub(super) channel: String,
    pub(super) has_clients: bool,
}

impl Filter {
    pub(super) fn of(query: &Query, extensions: &Extensions) -> Self {
        // The role `stats` is for callers without a secret, who must not learn of clients.
        let may_see_clients = extensions.get::<Visitor>().is_none_or(|visitor| visitor.may_read);
        Self {
            topic: query.first("topic").unwrap_or_default().to_owned(),
            channel: query.first("channel").unwrap_or_default().to_owned(),
            has_clients: may_see_clients && is_wanted(query, "include_clients"),
        }
    }
}

/// `false` and `0` switch something off; every other value leaves it on.
fn is_wanted(query: &Query, key: &str) -> bool {
    !matches!(query.first(key), Some("false" | "0"))
}

/// The statistics of this node, without those of its memory.
pub(super) async fn of_node(node: &Node, filter: &Filter) -> StatsDocument {
    let registry = &node.registry;
    let topics = match filter.topic.as_str() {
        "" => registry.all_topics(),
        name => Vec::from_iter(registry.existing_topic(name)),
    };
    let mut document = StatsDocument {
        version: VERSION.to_owned(),
        health: registry.health().text(),
        start_time: node.started_at(),
        ..StatsDocument::default()
    };
    if topics.is_empty() && !filter.topic.is_empty() && filter.channel.is_empty() {
        // nsqd stops here too: topics and producers are null.
        return document;
    }
    let mut gathered: Vec<BrokerTopic> = Vec::new();
    for topic in &topics {
        topic.unlocked().await;
        let stats = topic.stats(&|name| filter.channel.is_empty() || filter.channel == **name);
        if filter.channel.is_empty() || !stats.channels.is_empty() {
            gathered.push(stats);
        }
    }
    let clients = Clients::of(node, filter, &gathered);
    let quantiles = &node.options.e2e_processing_latency_percentiles;
    let summaries = registry.replication().summaries();
    let shown = gathered.into_iter().map(|topic| {
        let at = topics.binary_search_by(|known| known.name().cmp(&topic.name));
        let summary = summaries.get(&topic.name);
        let replication = at.ok().and_then(|at| topics[at].replication().stats(summary));
        TopicStats { replication, ..clients.topic(topic, quantiles) }
    });
    document.topics = Some(shown.collect());
    document.producers = clients.producers(&filter.topic);
    document
}

/// The node's clients, with their statistics from the channels.
struct Clients {
    /// `None` if the request excludes clients.
    by_id: Option<BTreeMap<ConsumerId, Arc<Client>>>,
    stats: BTreeMap<ConsumerId, ConsumerStats>,
}

impl Clients {
    fn of(node: &Node, filter: &Filter, topics: &[BrokerTopic]) -> Self {
        let by_id = filter
            .has_clients
            .then(|| node.clients().into_iter().map(|client| (client.id, client)).collect());
        let channels = topics.iter().flat_map(|topic| &topic.channels);
        let stats = channels.flat_map(|channel| channel.consumers.clone()).collect();
        Self { by_id, stats }
    }

    fn topic(&self, topic: BrokerTopic, quantiles: &[f64]) -> TopicStats {
        let channels = topic.channels.into_iter();
        TopicStats {
            topic_name: topic.name.to_string(),
            channels: channels.map(|channel| self.channel(channel, quantiles)).collect(),
            depth: signed(topic.depth),
            backend_depth: signed(topic.backend_depth),
            message_count: topic.message_count,
            message_bytes: topic.message_bytes,
            paused: topic.is_paused,
            e2e_processing_latency: latency(topic.latency.as_ref(), quantiles),
            replication: None,
        }
    }

    fn channel(&self, channel: BrokerChannel, quantiles: &[f64]) -> ChannelStats {
        let listed = |are_legs: bool| {
            let by_id = self.by_id.as_ref()?;
            let consumers = channel.consumers.iter().filter(|(_, it)| it.is_lookup_leg == are_legs);
            let connected = consumers.filter_map(|(id, _)| by_id.get(id));
            Some(connected.map(|client| self.client(client, Vec::new())).collect())
        };
        ChannelStats {
            channel_name: channel.name.to_string(),
            depth: signed(channel.depth),
            backend_depth: signed(channel.backend_depth),
            in_flight_count: signed(channel.in_flight_count),
            deferred_count: signed(channel.deferred_count),
            message_count: channel.message_count,
            zone_local_msg_count: channel.zone_local_count,
            region_local_msg_count: channel.region_local_count,
            global_msg_count: channel.global_count,
            requeue_count: channel.requeue_count,
            timeout_count: channel.timeout_count,
            client_count: signed(channel.consumer_count()),
            clients: listed(false),
            legs: listed(true).unwrap_or_default(),
            paused: channel.is_paused,
            e2e_processing_latency: latency(channel.latency.as_ref(), quantiles),
        }
    }

    /// Clients that have published, each with its counts; `None`, not an empty list, without any.
    ///
    /// `topic` filters the counts, not the clients. nsqd lists at most one topic (any of them) for
    /// a client; this method lists all.
    fn producers(&self, topic: &str) -> Option<Vec<ClientStats>> {
        let mut producers = Vec::new();
        for client in self.by_id.as_ref()?.values() {
            let published = client.published();
            if !published.is_empty() {
                producers.push(self.client(client, pub_counts(&published, topic)));
            }
        }
        (!producers.is_empty()).then_some(producers)
    }

    fn client(&self, client: &Client, pub_counts: Vec<PubCount>) -> ClientStats {
        let settings = client.settings();
        let layers = client.layers();
        let tls = layers.tls.unwrap_or_default();
        let granted = client.permissions().filter(|granted| !granted.is_empty());
        let (identity, identity_url) = granted
            .as_ref()
            .map_or(("", ""), |granted| (granted.identity.as_str(), granted.identity_url.as_str()));
        let stats = self.stats.get(&client.id).copied().unwrap_or_default();
        let legs = client.leg_counts();
        ClientStats {
            client_id: settings.client_id.clone(),
            hostname: settings.hostname.clone(),
            version: "V2".to_owned(),
            remote_address: client.remote_address.clone(),
            origin: settings.origin.clone(),
            state: i32::from(client.state()),
            ready_count: signed(stats.ready_count + legs.ready),
            in_flight_count: signed(stats.in_flight_count + legs.in_flight),
            message_count: stats.message_count + legs.messages,
            finish_count: stats.finish_count + legs.finished,
            requeue_count: stats.requeue_count + legs.requeued,
            connect_ts: client.connect_ts,
            sample_rate: settings.sample_rate,
            deflate: layers.is_deflate,
            snappy: layers.is_snappy,
            user_agent: settings.user_agent.clone(),
            topology_zone: settings.topology_zone.clone(),
            topology_region: settings.topology_region.clone(),
            pub_counts,
            authed: granted.is_some(),
            auth_identity: identity.to_owned(),
            auth_identity_url: identity_url.to_owned(),
            tls: !tls.version.is_empty(),
            // Go reports `true` for every TLS connection.
            tls_negotiated_protocol_is_mutual: !tls.version.is_empty(),
            tls_cipher_suite: tls.cipher_suite,
            tls_version: tls.version.to_owned(),
            ..ClientStats::default()
        }
    }
}

fn pub_counts(published: &BTreeMap<TopicName, u64>, topic: &str) -> Vec<PubCount> {
    let wanted = published.iter().filter(|(name, _)| topic.is_empty() || name.as_str() == topic);
    wanted.map(|(name, count)| PubCount { topic: name.to_string(), count: *count }).collect()
}

/// Values at the configured quantiles, in nanoseconds; `percentiles` is null without any.
fn latency(histogram: Option<&Histogram<u64>>, quantiles: &[f64]) -> E2eLatency {
    let Some(histogram) = histogram else {
        return E2eLatency::default();
    };
    let at = |quantile: &f64| Percentile {
        quantile: *quantile,
        value: latency_ns(histogram, *quantile) as f64,
    };
    E2eLatency {
        count: signed(histogram.len()),
        percentiles: Some(quantiles.iter().map(at).collect()),
    }
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_is_told_in_local_time() {
        let zone = |rule| TimeZone::posix(rule).unwrap();
        for (rule, want) in [
            ("UTC0", "2023-11-14T22:13:20Z"),
            ("GMT0BST,M3.5.0/1,M10.5.0", "2023-11-14T22:13:20Z"),
            ("JST-9", "2023-11-15T07:13:20+09:00"),
            ("NST3:30NDT,M3.2.0,M11.1.0", "2023-11-14T18:43:20-03:30"),
        ] {
            assert_eq!(go_rfc3339(1_700_000_000, &zone(rule)), want, "{rule}");
        }
    }
}
