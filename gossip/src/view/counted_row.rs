//! The row of a topic as a view keeps it, which changes by one registration at a time.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, OnceLock};

use grapevine_protocol::documents::LookupAnswer;

use super::Lookup;
use super::listings::{Listing, Listings};
use crate::NodeId;
use crate::node_state::Name;
use crate::producer::{Producer, ProducerRecord};

/// What one live key adds to the row of its topic.
#[derive(Clone, Debug)]
pub(crate) enum Contribution {
    /// Only the topic's name, because no producer is shown for the key.
    Name,
    /// A producer of the topic.
    Producer(Listing),
    /// A channel.
    Channel(Name, ChannelHost),
}

/// The kind of producer that has registered a channel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ChannelHost {
    /// No producer is shown for the key.
    Nobody,
    /// A Grapevine node.
    Node,
    /// A stock nsqd.
    StockNsqd,
}

/// One step by which a row changes.
#[derive(Clone, Debug)]
pub(crate) enum RowChange {
    Add(Contribution),
    Remove(Contribution),
}

/// The number of keys that name a channel, by [`ChannelHost`].
#[derive(Debug, Default)]
struct ChannelCounts([u32; 3]);

/// The sum of the contributions to one topic, and the answer that follows from it.
#[derive(Debug, Default)]
pub(crate) struct CountedRow {
    /// The number of contributions.
    keys: usize,
    channels: BTreeMap<Name, ChannelCounts>,
    producers: Listings,
    /// The channels that this node shows although they may be in no node state. The empty name
    /// stands for the topic itself.
    unregistered: Vec<Name>,
    /// Made by the first request after a change.
    answer: OnceLock<LookupAnswer>,
}

impl CountedRow {
    /// Applies a change. Returns whether the answer may be another one now.
    pub(crate) fn apply(&mut self, change: RowChange) -> bool {
        let is_visible = match change {
            RowChange::Add(contribution) => self.add(contribution),
            RowChange::Remove(contribution) => self.remove(contribution),
        };
        if is_visible {
            self.answer.take();
        }
        is_visible
    }

    /// Replaces the unregistered names. Returns whether they were different.
    pub(crate) fn set_unregistered(&mut self, names: Vec<Name>) -> bool {
        let is_visible = self.unregistered != names;
        if is_visible {
            self.unregistered = names;
            self.answer.take();
        }
        is_visible
    }

    fn add(&mut self, contribution: Contribution) -> bool {
        self.keys += 1;
        match contribution {
            Contribution::Name => self.keys == 1,
            Contribution::Producer(listing) => {
                self.producers.insert(listing);
                true
            }
            Contribution::Channel(name, host) => {
                let entry = self.channels.entry(name);
                let is_new = matches!(entry, Entry::Vacant(_));
                entry.or_default().0[host as usize] += 1;
                is_new
            }
        }
    }

    fn remove(&mut self, contribution: Contribution) -> bool {
        debug_assert!(self.keys > 0, "{contribution:?} was never added");
        self.keys = self.keys.saturating_sub(1);
        match contribution {
            Contribution::Name => self.keys == 0,
            Contribution::Producer(listing) => {
                self.producers.remove(&listing);
                true
            }
            Contribution::Channel(name, host) => {
                let Entry::Occupied(mut entry) = self.channels.entry(name) else { return false };
                let ChannelCounts(counts) = entry.get_mut();
                counts[host as usize] = counts[host as usize].saturating_sub(1);
                let is_gone = *counts == [0; 3] || mutant!(ViewDropsSharedChannel);
                if is_gone {
                    entry.remove();
                }
                is_gone
            }
        }
    }

    /// Whether nothing names the topic any more.
    pub(crate) const fn is_empty(&self) -> bool {
        self.keys == 0 && self.unregistered.is_empty()
    }

    /// Channel names, sorted.
    pub(crate) fn channels(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.channels.keys().map(|name| name.to_string()));
        if !self.unregistered.is_empty() {
            let unregistered = self.unregistered.iter().filter(|name| !name.is_empty());
            names.extend(unregistered.map(|name| name.to_string()));
            names.sort_unstable();
            names.dedup();
        }
        names
    }

    /// Whether the topic has a channel of this name.
    pub(crate) fn has_channel(&self, channel: &str) -> bool {
        self.channels.contains_key(channel) || self.unregistered.iter().any(|it| **it == *channel)
    }

    /// Whether producers have a channel, and none of them is a stock nsqd.
    pub(crate) fn is_only_at_grapevine_nodes(&self, channel: &str) -> bool {
        self.channels.get(channel).is_some_and(|ChannelCounts(counts)| {
            counts[ChannelHost::Node as usize] > 0 && counts[ChannelHost::StockNsqd as usize] == 0
        })
    }

    /// Each producer once, and whether it is tombstoned.
    pub(crate) fn all_producers(&self) -> impl Iterator<Item = (&Arc<ProducerRecord>, bool)> {
        self.producers.of_topic()
    }

    /// The producers that `/lookup` lists.
    pub(crate) fn producers(&self) -> Vec<Arc<Producer>> {
        let visible =
            self.all_producers().filter(|(it, is_tombstoned)| it.active && !is_tombstoned);
        visible.map(|(record, _)| Arc::clone(&record.producer)).collect()
    }

    pub(crate) fn nodes_for_legs(&self) -> Vec<NodeId> {
        self.producers.nodes_for_legs()
    }

    pub(crate) fn lookup(&self) -> Lookup {
        Lookup { channels: self.channels(), producers: self.producers() }
    }

    pub(crate) fn answer(&self) -> LookupAnswer {
        self.answer.get_or_init(|| self.lookup().into_answer()).clone()
    }
}
