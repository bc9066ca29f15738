//! Lets a recorder ask a node for its answers to `/lookup`.

use std::collections::BTreeSet;

use grapevine_gossip::ProducerId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::node_state::{Key, NodeState};

use super::World;
use super::hooks::nsqd_of;
use crate::trace::Nsqd;

/// What one node answers at this moment.
#[derive(Debug)]
pub struct Lookups<'a>(&'a Cluster);

impl Lookups<'_> {
    /// The topics that have a producer at this node.
    pub fn own_topics(&self) -> impl Iterator<Item = &str> {
        topics(self.0.catalogue().own()).map(|key| &*key.topic)
    }

    /// The producers and the channels that the node lists for a topic.
    pub fn answer(&self, topic: &str) -> (BTreeSet<Nsqd>, Vec<String>) {
        let lookup = self.0.catalogue().row(topic).unwrap_or_default().lookup();
        (lookup.producers.iter().filter_map(|it| nsqd_of(it)).collect(), lookup.channels)
    }
}

impl World<'_> {
    /// Shows the recorder a node's answers, if its last input may have changed them.
    pub(super) fn record_lookups(&mut self, index: usize, touched: &[Touched]) {
        let Some(recorder) = self.recorder.as_deref_mut() else { return };
        let node = &self.nodes[index];
        let Some(cluster) = node.cluster.as_ref().filter(|_| !node.is_stranger) else { return };
        if !touched.is_empty() || !cluster.catalogue().change_requests().is_empty() {
            recorder.lookups(self.now, index, &Lookups(cluster));
        }
    }
}

/// Registrations of topics, each one pair of topic and producer.
pub(super) fn topics(node_state: &NodeState) -> impl Iterator<Item = &Key> {
    let keys =
        node_state.live().map(|(key, _)| key).filter(|key| key.producer != ProducerId::NAMES);
    keys.filter(|key| !key.topic.is_empty() && key.channel.is_empty())
}
