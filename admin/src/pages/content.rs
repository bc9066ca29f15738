//! The content of each page, without the frame around it.

use std::sync::Arc;

use grapevine_protocol::documents::StatsTotals;

use super::frame::Frame;
use super::list::Wanted;
use super::lookup::LookupPage;
use super::{
    ChannelPage, TopicPage, channel, channels, cluster, counter, history, lookup, node, nodes,
    overview, replicas, topic, topics,
};
use crate::health::{ChannelRow, Health};
use crate::history::Timeline;
use crate::sums::{Cluster, Key, NodeRow, Replicas, TopicRow, TopicSums};

/// The content of one page.
#[derive(Clone, Debug)]
pub enum Content {
    /// The first page, with the list of topics.
    Topics(TopicList),
    /// One topic over all nodes.
    Topic(TopicPage),
    /// One channel over all nodes.
    Channel(ChannelPage),
    /// The channels of all topics.
    Channels {
        /// Searched and sorted.
        rows: Vec<ChannelRow>,
        /// Whether a node has more than it has named.
        is_truncated: bool,
    },
    /// All members, and what is wrong.
    Nodes {
        /// The state of the cluster.
        health: Arc<Health>,
        /// How many lookups were asked.
        lookups: usize,
    },
    /// One node.
    Node {
        /// The node as lookups know it.
        row: NodeRow,
        /// The node's own stats; `None` if it does not answer.
        own: Option<(Vec<TopicSums>, StatsTotals)>,
    },
    /// Which member sees which.
    Cluster(Cluster),
    /// Where the replicas of messages are.
    Replicas(Replicas),
    /// The last hour or day.
    History(Arc<Timeline>),
    /// How many messages all channels have received.
    Counter {
        /// `None` if there are too many topics to ask for.
        totals: Option<StatsTotals>,
        /// How many nodes there are.
        nodes: usize,
    },
    /// Lookups, and topics without a node.
    Lookup(LookupPage),
}

/// One page of the list of topics.
#[derive(Clone, Debug, Default)]
pub struct TopicList {
    /// The topics on this page.
    pub rows: Vec<TopicRow>,
    /// How many topics match the search.
    pub found: usize,
    /// How many topics there are.
    pub all: usize,
    /// How many nodes there are.
    pub nodes: usize,
    /// Sums over all topics; `None` if there are too many to ask for.
    pub totals: Option<StatsTotals>,
    /// Whether the topics can be sorted by their metrics.
    pub is_sortable: bool,
}

impl Content {
    /// Renders the page.
    pub fn page(&self, frame: &Frame, wanted: &Wanted) -> String {
        match self {
            Self::Topics(list) => overview::overview(frame, list, wanted),
            Self::Topic(page) => topic::topic(frame, page, wanted),
            Self::Channel(page) => channel::channel(frame, page, wanted),
            Self::Channels { rows, is_truncated } => {
                channels::channels(frame, rows, *is_truncated, wanted)
            }
            Self::Nodes { health, lookups } => nodes::nodes(frame, health, *lookups, wanted),
            Self::Node { row, own } => node::node(frame, row, own.as_ref(), wanted),
            Self::Cluster(found) => cluster::cluster(frame, found, wanted),
            Self::Replicas(found) => replicas::replicas(frame, found, wanted),
            Self::History(timeline) => history::of_cluster(frame, timeline, wanted),
            Self::Counter { totals, nodes } => counter::counter(frame, totals.as_ref(), *nodes),
            Self::Lookup(page) => lookup::lookup(frame, page, wanted),
        }
    }

    /// Whether the page is about a name that no server knows.
    pub const fn is_unknown(&self) -> bool {
        matches!(
            self,
            Self::Topic(TopicPage { sums: None, known: None, .. })
                | Self::Channel(ChannelPage { sums: None, is_known: false, .. })
        )
    }

    /// The metrics that have a curve on the page.
    pub fn metrics(&self) -> Vec<(Key, i64)> {
        match self {
            Self::Topics(list) => topics::moving(list),
            Self::Topic(TopicPage { sums: Some(sums), .. }) => topic::moving(sums),
            Self::Channel(ChannelPage { sums: Some(sums), .. }) => channel::moving(sums),
            Self::Nodes { health, .. } => nodes::moving(health),
            Self::Node { own: Some((_, totals)), .. } => node::moving(totals),
            Self::Counter { totals: Some(totals), .. } => counter::moving(totals),
            _ => Vec::new(),
        }
    }
}
