//! The list of topics.

use std::collections::{BTreeSet, HashMap};

use grapevine_protocol::documents::StatsTotals;

use super::nodes::NodeRow;
use super::stats::HostStats;

/// A topic in a list.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TopicRow {
    /// Its name.
    pub name: String,
    /// Nodes that lookups list for it.
    pub nodes: usize,
    /// Its channels, and its published, waiting and in-flight messages, over all nodes. `None` if
    /// the nodes were not asked.
    pub metrics: Option<StatsTotals>,
    /// Whether it is paused on one node at least.
    pub is_paused: bool,
    /// Whether one of its channels is paused.
    pub has_paused_channel: bool,
}

/// A row for each of `names`, in their order. `stats` is `None` if the nodes were not asked.
pub fn topic_rows(
    names: &[String],
    nodes: &[NodeRow],
    stats: Option<&[HostStats]>,
) -> Vec<TopicRow> {
    let row = |name: &String| TopicRow {
        name: name.clone(),
        metrics: stats.map(|_| StatsTotals::default()),
        ..TopicRow::default()
    };
    let mut rows: Vec<TopicRow> = names.iter().map(row).collect();
    let places: HashMap<&str, usize> =
        names.iter().enumerate().map(|(place, name)| (name.as_str(), place)).collect();
    for name in nodes.iter().flat_map(NodeRow::live_topics) {
        if let Some(place) = places.get(name) {
            rows[*place].nodes += 1;
        }
    }
    // Lookups do not list a draining node with its topics.
    let unlisted =
        BTreeSet::from_iter(nodes.iter().filter(|it| it.topics.is_empty()).map(|it| &it.address));
    let unlisted = stats.into_iter().flatten().filter(|host| unlisted.contains(&host.node));
    for topic in unlisted.flat_map(|host| &host.topics) {
        places.get(topic.topic_name.as_str()).inspect(|place| rows[**place].nodes += 1);
    }
    let mut channels: Vec<BTreeSet<&str>> = names.iter().map(|_| BTreeSet::new()).collect();
    for topic in stats.into_iter().flatten().flat_map(|host| &host.topics) {
        let Some(place) = places.get(topic.topic_name.as_str()) else { continue };
        let row = &mut rows[*place];
        let metrics = row.metrics.get_or_insert_default();
        metrics.depth += topic.depth;
        metrics.message_count += topic.message_count;
        row.is_paused |= topic.paused;
        for channel in &topic.channels {
            metrics.depth += channel.depth;
            metrics.in_flight_count += channel.in_flight_count;
            row.has_paused_channel |= channel.paused;
            channels[*place].insert(&channel.channel_name);
        }
        metrics.channels = channels[*place].len() as u64;
    }
    rows
}

/// Topics of `names` that no node has.
pub fn inactive(names: impl IntoIterator<Item = String>, nodes: &[NodeRow]) -> Vec<String> {
    let live: BTreeSet<&str> = nodes.iter().flat_map(NodeRow::live_topics).collect();
    names.into_iter().filter(|name| !live.contains(name.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::{ChannelStats, Producer, TopicStats};

    use super::*;

    fn node(address: &str, topics: &[&str]) -> NodeRow {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        NodeRow::new(address.to_owned(), Producer::default(), topics)
    }

    fn host(channel: &str) -> HostStats {
        let channel =
            ChannelStats { channel_name: channel.into(), depth: 2, ..ChannelStats::default() };
        let topic = TopicStats {
            topic_name: "a".into(),
            depth: 1,
            channels: vec![channel],
            ..TopicStats::default()
        };
        HostStats { topics: vec![topic], ..HostStats::default() }
    }

    #[test]
    fn a_row_counts_nodes_and_sums_what_waits() {
        let nodes = [node("1", &["a", "b"]), node("2", &["a"])];
        let names = ["a", "b", "c"].map(str::to_owned);
        let rows = topic_rows(&names, &nodes, None);
        let found: Vec<_> = rows.iter().map(|row| (row.name.as_str(), row.nodes)).collect();
        assert_eq!(found, [("a", 2), ("b", 1), ("c", 0)]);
        let rows = topic_rows(&names, &nodes, Some(&[host("x"), host("y"), host("x")]));
        let metrics = rows[0].metrics.unwrap();
        assert_eq!((metrics.channels, metrics.depth), (2, 9));
        assert_eq!(rows[2].metrics, Some(StatsTotals::default()));
        assert_eq!(inactive(names, &nodes), ["c"]);
    }
}
