//! Records each node's answers to `/lookup` for the topics that a reader of the page can follow.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::views::DETAIL_NODES_MAX;
use crate::trace::Nsqd;
use crate::world::Lookups;

/// Most pairs of a node and a topic. A node is asked for all topics whenever it learns something.
const PAIRS_MAX: usize = 400;
/// Most changes of all topics together. Each takes about 25 B in the page.
const CHANGES_MAX: usize = 20_000;

/// A node begins or ceases to list a producer: the time in µs, the node, and the two numbers of
/// the [`Nsqd`].
type Toggle = (u64, usize, usize, usize);

/// The answers of all nodes for one topic.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Topic {
    /// The producers that each node lists at present.
    #[serde(skip)]
    listed: Vec<BTreeSet<Nsqd>>,
    /// The channels that each node lists at present.
    #[serde(skip)]
    listed_channels: Vec<Vec<String>>,
    toggles: Vec<Toggle>,
    /// The time in µs, the node, and the channels that it lists from then on.
    channels: Vec<(u64, usize, String)>,
}

impl Topic {
    fn new(nodes: usize) -> Self {
        Self {
            listed: vec![BTreeSet::new(); nodes],
            listed_channels: vec![Vec::new(); nodes],
            toggles: Vec::new(),
            channels: Vec::new(),
        }
    }

    const fn changes(&self) -> usize {
        self.toggles.len() + self.channels.len()
    }

    fn answer(&mut self, t: u64, node: usize, producers: BTreeSet<Nsqd>, channels: Vec<String>) {
        if channels != self.listed_channels[node] {
            self.channels.push((t / 1_000, node, channels.join(", ")));
            self.listed_channels[node] = channels;
        }
        for producer in producers.symmetric_difference(&self.listed[node]) {
            self.toggles.push((t / 1_000, node, producer.node, producer.foreign));
        }
        self.listed[node] = producers;
    }
}

/// The answers for the first topics of a run.
#[derive(Debug, Default)]
pub(super) struct Answers {
    nodes: usize,
    topics: BTreeMap<String, Topic>,
    topics_max: usize,
    /// The topic of a missed expectation.
    focus: Option<String>,
}

impl Answers {
    pub(super) fn new(nodes: usize, focus: Option<String>) -> Self {
        let topics_max = if nodes > DETAIL_NODES_MAX { 0 } else { PAIRS_MAX / nodes.max(1) };
        let mut answers = Self { nodes, topics: BTreeMap::new(), topics_max, focus: focus.clone() };
        if let Some(topic) = focus {
            answers.follow(&topic);
        }
        answers
    }

    /// Whether further topics are left out.
    pub(super) fn is_full(&self) -> bool {
        self.topics.len() >= self.topics_max
    }

    fn follow(&mut self, name: &str) {
        if !self.is_full() && !self.topics.contains_key(name) {
            self.topics.insert(name.to_owned(), Topic::new(self.nodes));
        }
    }

    /// Notes what a node answers from now on.
    pub(super) fn update(&mut self, t: u64, node: usize, lookups: &Lookups<'_>) {
        if !self.is_full() {
            for name in lookups.own_topics() {
                self.follow(name);
            }
        }
        for (name, topic) in &mut self.topics {
            let (producers, channels) = lookups.answer(name);
            topic.answer(t, node, producers, channels);
        }
        if self.topics.values().map(Topic::changes).sum::<usize>() > CHANGES_MAX {
            self.drop_busiest();
        }
    }

    /// Gives up a whole topic, because a part of its changes would show wrong answers.
    fn drop_busiest(&mut self) {
        let busiest = self.topics.iter().min_by_key(|(name, topic)| {
            (self.focus.as_ref() == Some(*name), Reverse(topic.changes()))
        });
        if let Some(name) = busiest.map(|(name, _)| name.clone()) {
            self.topics.remove(&name);
        }
        self.topics_max = self.topics.len();
    }

    /// Notes that the process of a node has ended.
    pub(super) fn ended(&mut self, t: u64, node: usize) {
        for topic in self.topics.values_mut() {
            topic.answer(t, node, BTreeSet::new(), Vec::new());
        }
    }

    /// The names of the topics, in order.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.topics.keys().map(String::as_str)
    }

    /// The topic that the page shows first: that of the failure, or else the busiest.
    pub(super) fn first(&self) -> Option<&str> {
        let first = self
            .topics
            .iter()
            .max_by_key(|(name, topic)| (self.focus.as_ref() == Some(*name), topic.toggles.len()));
        first.map(|(name, _)| name.as_str())
    }

    /// The changes of each topic, in the order of [`names`](Self::names).
    pub(super) fn topics(&self) -> Vec<Topic> {
        self.topics.values().cloned().collect()
    }
}
