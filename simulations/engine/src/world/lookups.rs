//! The answers of a node to `/lookup`, for clients and for a recorder.

use std::collections::BTreeSet;

use grapevine_gossip::ProducerId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::node_state::{Key, NodeState};
use grapevine_gossip::view::Lookup;

use super::World;
use super::hooks::nsqd_of;
use crate::oracle::violation;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::trace::Nsqd;

/// In larger clusters the views cost much time, so only runs with ephemeral channels have them.
const VIEW_NODES_MAX: usize = 16;

/// Whether the nodes keep a view that follows the changed keys, as real nodes do.
pub(super) fn keeps_view(plan: &Plan) -> bool {
    plan.nodes <= VIEW_NODES_MAX || plan.workload.ephemeral > 0.0
}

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
    /// What a node answers to a client that looks a topic up.
    pub(super) fn answer_of(&self, index: usize, topic: &str) -> Option<Lookup> {
        let node = &self.nodes[index];
        let cluster = node.cluster.as_ref()?;
        match &node.rows {
            Some(rows) => rows.lookup(topic),
            None => cluster.catalogue().row(topic).map(|row| row.lookup()),
        }
    }

    /// V11: that answer is the one that all keys of the topic give.
    pub(super) fn check_answer(&self, index: usize, topic: &str) -> Result<(), Violation> {
        let node = &self.nodes[index];
        let (Some(cluster), Some(rows)) = (&node.cluster, &node.rows) else { return Ok(()) };
        let served = rows.lookup(topic);
        let rebuilt = cluster.catalogue().row(topic).map(|row| row.lookup());
        if served == rebuilt {
            return Ok(());
        }
        let summary = |answer: Option<Lookup>| match answer {
            Some(it) => format!("{}:[{}]", it.producers.len(), it.channels.join(",")),
            None => "none".to_owned(),
        };
        let what = format!("topic={topic} served={} rebuilt={}", summary(served), summary(rebuilt));
        Err(violation("V11", "view-follows", index, what))
    }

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
