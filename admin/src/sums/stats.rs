//! Topics and channels summed over nodes.

use std::collections::BTreeMap;

use grapevine_protocol::documents::{
    ChannelStats, ClientStats, StatsDocument, StatsTotals, TopicStats,
};
use serde::Serialize;

use super::latency::LatencySums;

/// The name that stands for all nodes together.
const ALL_NODES: &str = "*";

/// The stats of one node's topics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HostStats {
    /// `host:port` of its HTTP.
    pub node: String,
    /// The name of its host.
    pub hostname: String,
    /// From its `/stats`.
    pub topics: Vec<TopicStats>,
    /// Sums over all its topics. If the node does not send them, over `topics`.
    pub totals: StatsTotals,
    /// Its clients that have published, if it was asked for clients.
    pub publishers: Vec<ClientStats>,
}

impl HostStats {
    /// Reads the `/stats` of `node`.
    pub fn new(node: String, hostname: String, document: StatsDocument) -> Self {
        let topics = document.topics.unwrap_or_default();
        let totals = document.totals.unwrap_or_else(|| StatsTotals::of(&topics));
        let publishers = document.producers.unwrap_or_default();
        Self { node, hostname, topics, totals, publishers }
    }
}

/// A topic on one node or on all.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TopicSums {
    /// `host:port` of its HTTP, or `*`.
    pub node: String,
    /// The name of the node's host; empty for all.
    pub hostname: String,
    /// Its name.
    pub topic_name: String,
    /// Messages that wait for a first channel or for the end of a pause.
    pub depth: i64,
    /// Those that are in memory.
    pub memory_depth: i64,
    /// Those that are on disk.
    pub backend_depth: i64,
    /// Messages published since the nodes started.
    pub message_count: u64,
    /// The same for each node; empty if this is one node.
    pub nodes: Vec<Self>,
    /// Sorted by name.
    pub channels: Vec<ChannelSums>,
    /// Whether it is paused on one node at least.
    pub paused: bool,
    /// Over all channels.
    pub e2e_processing_latency: LatencySums,
}

/// A channel on one node or on all.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ChannelSums {
    /// `host:port` of its HTTP, or `*`.
    pub node: String,
    /// The name of the node's host; empty for all.
    pub hostname: String,
    /// The topic's name.
    pub topic_name: String,
    /// Its name.
    pub channel_name: String,
    /// Messages that wait, without those in flight or deferred.
    pub depth: i64,
    /// Those that are in memory.
    pub memory_depth: i64,
    /// Those that are on disk.
    pub backend_depth: i64,
    /// Messages handed out and not answered.
    pub in_flight_count: i64,
    /// Messages with a delay that has not ended.
    pub deferred_count: i64,
    /// REQs since the nodes started.
    pub requeue_count: u64,
    /// Deliveries that timed out, since the nodes started.
    pub timeout_count: u64,
    /// Messages that entered it since the nodes started.
    pub message_count: u64,
    /// Consumers.
    pub client_count: i64,
    /// The same for each node; empty if this is one node.
    pub nodes: Vec<Self>,
    /// Consumers; empty if the nodes were not asked for them.
    pub clients: Vec<ClientRow>,
    /// Whether it is paused on one node at least.
    pub paused: bool,
    /// Time from publishing to FIN.
    pub e2e_processing_latency: LatencySums,
}

/// A client, and its node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ClientRow {
    /// `host:port` of its node's HTTP.
    pub node: String,
    /// Nanoseconds since it connected.
    pub connected: i64,
    /// Whether it has authorizations.
    pub authed: bool,
    /// Its identity at the auth server.
    pub auth_identity: String,
    /// A link to more about the identity.
    pub auth_identity_url: String,
    /// The other stats that its node reports.
    #[serde(flatten)]
    pub stats: ClientStats,
}

impl TopicSums {
    fn of(host: &HostStats, stats: &TopicStats, now_ns: i64) -> Self {
        let name = &stats.topic_name;
        let latency = &stats.e2e_processing_latency;
        let channels = stats.channels.iter().map(|it| ChannelSums::of(host, name, it, now_ns));
        Self {
            node: host.node.clone(),
            hostname: host.hostname.clone(),
            topic_name: name.clone(),
            depth: stats.depth,
            memory_depth: stats.depth - stats.backend_depth,
            backend_depth: stats.backend_depth,
            message_count: stats.message_count,
            nodes: Vec::new(),
            channels: channels.collect(),
            paused: stats.paused,
            e2e_processing_latency: LatencySums::of(latency, name, "", &host.node),
        }
    }

    fn add(&mut self, other: Self) {
        self.depth += other.depth;
        self.memory_depth += other.memory_depth;
        self.backend_depth += other.backend_depth;
        self.message_count += other.message_count;
        self.paused |= other.paused;
        self.e2e_processing_latency.add(&other.e2e_processing_latency);
        self.nodes.push(other);
    }
}

impl ChannelSums {
    fn of(host: &HostStats, topic: &str, stats: &ChannelStats, now_ns: i64) -> Self {
        let name = &stats.channel_name;
        let latency = &stats.e2e_processing_latency;
        let clients = stats.clients.iter().flatten();
        Self {
            node: host.node.clone(),
            hostname: host.hostname.clone(),
            topic_name: topic.to_owned(),
            channel_name: name.clone(),
            depth: stats.depth,
            memory_depth: stats.depth - stats.backend_depth,
            backend_depth: stats.backend_depth,
            in_flight_count: stats.in_flight_count,
            deferred_count: stats.deferred_count,
            requeue_count: stats.requeue_count,
            timeout_count: stats.timeout_count,
            message_count: stats.message_count,
            client_count: stats.client_count,
            nodes: Vec::new(),
            clients: clients.map(|client| ClientRow::of(&host.node, client, now_ns)).collect(),
            paused: stats.paused,
            e2e_processing_latency: LatencySums::of(latency, topic, name, &host.node),
        }
    }

    fn add(&mut self, other: Self) {
        self.depth += other.depth;
        self.memory_depth += other.memory_depth;
        self.backend_depth += other.backend_depth;
        self.in_flight_count += other.in_flight_count;
        self.deferred_count += other.deferred_count;
        self.requeue_count += other.requeue_count;
        self.timeout_count += other.timeout_count;
        self.message_count += other.message_count;
        self.client_count += other.client_count;
        self.paused |= other.paused;
        self.e2e_processing_latency.add(&other.e2e_processing_latency);
        self.clients.extend(other.clients.iter().cloned());
        self.nodes.push(other);
    }
}

impl ClientRow {
    fn of(node: &str, client: &ClientStats, now_ns: i64) -> Self {
        let mut stats = client.clone();
        let connected = now_ns.saturating_sub(stats.connect_ts.saturating_mul(1_000_000_000));
        // nsqd omits these fields when they are empty; nsqadmin always has them.
        Self {
            node: node.to_owned(),
            connected: connected.max(0),
            authed: std::mem::take(&mut stats.authed),
            auth_identity: std::mem::take(&mut stats.auth_identity),
            auth_identity_url: std::mem::take(&mut stats.auth_identity_url),
            stats,
        }
    }
}

/// A topic over all nodes that have it; `None` if none does.
pub fn topic(name: &str, hosts: &[HostStats], now_ns: i64) -> Option<TopicSums> {
    // A sum begins as an empty queue on a host that stands for all nodes.
    let all = HostStats { node: ALL_NODES.to_owned(), ..HostStats::default() };
    let empty = TopicStats { topic_name: name.to_owned(), ..TopicStats::default() };
    let mut sums = TopicSums::of(&all, &empty, now_ns);
    for host in hosts {
        for found in host.topics.iter().filter(|topic| topic.topic_name == name) {
            sums.add(TopicSums::of(host, found, now_ns));
        }
    }
    let mut channels: BTreeMap<&str, ChannelSums> = BTreeMap::new();
    for channel in sums.nodes.iter().flat_map(|node| &node.channels) {
        let empty =
            ChannelStats { channel_name: channel.channel_name.clone(), ..Default::default() };
        let of_all = channels.entry(&channel.channel_name);
        of_all.or_insert_with(|| ChannelSums::of(&all, name, &empty, now_ns)).add(channel.clone());
    }
    sums.channels = channels.into_values().collect();
    sums.nodes.sort_by(|a, b| (&a.hostname, &a.node).cmp(&(&b.hostname, &b.node)));
    (!sums.nodes.is_empty()).then_some(sums)
}

/// A channel over all nodes that have it, with its consumers; `None` if none does.
pub fn channel(topic: &str, name: &str, hosts: &[HostStats], now_ns: i64) -> Option<ChannelSums> {
    let channels = self::topic(topic, hosts, now_ns)?.channels;
    let mut sums = channels.into_iter().find(|channel| channel.channel_name == name)?;
    sums.nodes.sort_by(|a, b| (&a.hostname, &a.node).cmp(&(&b.hostname, &b.node)));
    sums.clients.sort_by(|a, b| (&a.node, &a.stats.hostname).cmp(&(&b.node, &b.stats.hostname)));
    Some(sums)
}

/// The clients that have published to the topic for which the nodes were asked.
pub fn publishers(hosts: &[HostStats], now_ns: i64) -> Vec<ClientRow> {
    let mut rows = Vec::new();
    for host in hosts {
        let clients = host.publishers.iter().filter(|client| !client.pub_counts.is_empty());
        rows.extend(clients.map(|client| ClientRow::of(&host.node, client, now_ns)));
    }
    rows
}

/// The topics of one node.
pub fn node(host: &HostStats, now_ns: i64) -> Vec<TopicSums> {
    host.topics.iter().map(|topic| TopicSums::of(host, topic, now_ns)).collect()
}

/// Messages of one channel on one node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct Counted {
    /// `host:port` of its HTTP.
    pub node: String,
    /// The topic.
    pub topic_name: String,
    /// The channel.
    pub channel_name: String,
    /// Messages that entered it since the node started.
    pub message_count: u64,
}

/// All channels, by `topic:channel:node`.
pub fn counter(hosts: &[HostStats]) -> BTreeMap<String, Counted> {
    let mut counted = BTreeMap::new();
    for host in hosts {
        for topic in &host.topics {
            for channel in &topic.channels {
                let topic = &topic.topic_name;
                let name = &channel.channel_name;
                let node = &host.node;
                let entry = Counted {
                    node: node.clone(),
                    topic_name: topic.clone(),
                    channel_name: name.clone(),
                    message_count: channel.message_count,
                };
                counted.insert(format!("{topic}:{name}:{node}"), entry);
            }
        }
    }
    counted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(node: &str, channels: &[(&str, i64)]) -> HostStats {
        let channels = channels.iter().map(|(name, depth)| ChannelStats {
            channel_name: (*name).to_owned(),
            depth: *depth,
            backend_depth: 1,
            client_count: 1,
            clients: Some(vec![ClientStats { connect_ts: 7, ..ClientStats::default() }]),
            ..ChannelStats::default()
        });
        let topic = TopicStats {
            topic_name: "t".to_owned(),
            message_count: 3,
            channels: channels.collect(),
            paused: node == "b:1",
            ..TopicStats::default()
        };
        HostStats { node: node.to_owned(), topics: vec![topic], ..HostStats::default() }
    }

    #[test]
    fn a_topic_is_summed_and_still_there_for_each_node() {
        let hosts = [host("b:1", &[("c", 5), ("d", 1)]), host("a:1", &[("c", 2)])];
        let sums = topic("t", &hosts, 0).unwrap();
        assert_eq!((sums.node.as_str(), sums.message_count, sums.paused), ("*", 6, true));
        let nodes: Vec<_> = sums.nodes.iter().map(|node| node.node.as_str()).collect();
        assert_eq!(nodes, ["a:1", "b:1"]);
        let channels: Vec<_> = sums
            .channels
            .iter()
            .map(|sums| {
                (sums.channel_name.as_str(), sums.depth, sums.memory_depth, sums.nodes.len())
            })
            .collect();
        assert_eq!(channels, [("c", 7, 5, 2), ("d", 1, 0, 1)]);
        assert_eq!(sums.nodes[1].channels[0].node, "b:1", "a sum does not leak into its parts");
        assert_eq!(topic("none", &hosts, 0), None);
    }

    #[test]
    fn a_channel_has_the_consumers_of_all_nodes_and_how_long_they_are_there() {
        let hosts = [host("b:1", &[("c", 5)]), host("a:1", &[("c", 2)]), host("x:1", &[])];
        let sums = channel("t", "c", &hosts, 9_000_000_000).unwrap();
        let clients: Vec<_> =
            sums.clients.iter().map(|client| (client.node.as_str(), client.connected)).collect();
        assert_eq!(clients, [("a:1", 2_000_000_000), ("b:1", 2_000_000_000)]);
        assert_eq!((sums.depth, sums.client_count, sums.nodes.len()), (7, 2, 2));
        assert_eq!(channel("t", "none", &hosts, 0), None);
    }
}
