//! Compares `/lookup` answers with the members and node states that they must come from.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::node_state::NodeState;
use grapevine_gossip::{NodeId, Producer};

use crate::oracle::violation;
use crate::outcome::Violation;
use crate::world::key_name;

/// Topics whose checked answers are remembered. Clients ask for more only in bursts.
const ANSWERED_MAX: usize = 64;

/// Topics that were checked at a node since its members or node states last changed. Another check
/// would see the same answer.
#[derive(Debug, Default)]
pub(super) struct Answered {
    topics: Vec<String>,
    /// The hash of the node's members.
    members: u64,
}

impl Answered {
    /// Forgets all answers. Called when node states, or whether they may be shown, changed.
    pub(super) fn clear(&mut self) {
        self.topics.clear();
    }

    /// Runs [`check`], unless it ran for this topic since the last change.
    pub(super) fn check(
        &mut self,
        node: usize,
        topic: &str,
        cluster: &Cluster,
    ) -> Result<(), Violation> {
        let members = cluster.membership().view_hash();
        // A producer that a change request hides is listed again when the change request ends.
        let has_change_requests = !cluster.catalogue().change_requests().is_empty();
        if members != self.members || has_change_requests || self.topics.len() >= ANSWERED_MAX {
            self.members = members;
            self.clear();
        }
        if self.topics.iter().any(|answered| answered == topic) {
            return Ok(());
        }
        check(node, topic, cluster)?;
        if !has_change_requests {
            self.topics.push(topic.to_owned());
        }
        Ok(())
    }
}

/// S6: each producer that `/lookup?topic=` lists at `node` was registered by a current member, in
/// that member's present epoch.
fn check(node: usize, topic: &str, cluster: &Cluster) -> Result<(), Violation> {
    let catalogue = cluster.catalogue();
    let active = cluster.membership().active();
    let Some(row) = catalogue.row(topic) else { return Ok(()) };
    let others = catalogue.other_owners(topic).into_iter().filter(|owner| {
        let epoch = active.get(owner).map(|id| id.epoch);
        epoch.is_some() && epoch == catalogue.node_state(*owner).map(|node_state| node_state.epoch)
    });
    let owners = std::iter::once(catalogue.me()).chain(others);
    let registered: BTreeSet<(&str, u16)> = owners
        .filter_map(|owner| catalogue.node_state(owner))
        .flat_map(|node_state| node_state.topic(topic).map(move |(key, _)| (node_state, key)))
        .filter(|(_, key)| key.channel.is_empty())
        .filter_map(|(node_state, key)| node_state.record(key.producer))
        .map(|record| address(&record.producer))
        .collect();
    for producer in row.lookup().producers {
        if !registered.contains(&address(&producer)) {
            let what = format!("topic={topic} producer={}", producer.address());
            return Err(violation("S6", "listed-without-cause", node, what));
        }
    }
    Ok(())
}

/// Up to this many members, every death is followed by a lookup. Its cost grows with the members.
/// In partitions of 100 nodes such lookups were a twentieth of all work.
const MEMBERS_ASKED_MAX: usize = 16;

/// Checks one topic of a member that went down. In a large cluster only some nodes do so.
pub(super) fn check_one_of(node: usize, owner: NodeId, cluster: &Cluster) -> Result<(), Violation> {
    let every = 1 + cluster.membership().active().len() / MEMBERS_ASKED_MAX;
    if !(owner.0 as usize).wrapping_add(node).is_multiple_of(every) {
        return Ok(());
    }
    let node_state = cluster.catalogue().node_state(owner);
    let topic = node_state.and_then(|node_state| {
        node_state.live().map(|(key, _)| &key.topic).find(|topic| !topic.is_empty()).map(Arc::clone)
    });
    topic.map_or(Ok(()), |topic| check(node, &topic, cluster))
}

fn address(producer: &Producer) -> (&str, u16) {
    (&producer.broadcast_address, producer.tcp_port)
}

/// A key that only one of `held` and `own` has. `true`: only `held` has it.
pub(super) fn difference(held: &NodeState, own: &NodeState) -> Option<(bool, String)> {
    let only_in = |one: &NodeState, other: &NodeState| {
        one.live().map(|(key, _)| key).find(|key| other.get(key).is_none()).map(key_name)
    };
    let phantom = only_in(held, own).map(|key| (true, key));
    phantom.or_else(|| only_in(own, held).map(|key| (false, key)))
}
