//! Samples the state of all nodes each quarter of a second, while a recorder is attached.

use rustc_hash::FxHashMap;

use super::World;
use super::lookups::topics;
use crate::trace::{NodeSample, Sample};

impl World<'_> {
    /// Gives the recorder a sample of all nodes.
    pub(super) fn sample(&mut self) {
        let running = self.nodes.iter().filter(|node| !node.is_stranger);
        let node_states = running.filter_map(|node| {
            let own = node.cluster.as_ref()?.catalogue().own();
            Some((node.id, (own, topics(own).count() as u32)))
        });
        // By owner: its node state, and the number of its topics.
        let truth: FxHashMap<_, _> = node_states.collect();
        let all: u32 = truth.values().map(|(_, count)| count).sum();
        let nodes = self.nodes.iter().map(|node| {
            let bytes = u32::try_from(node.bytes).unwrap_or(u32::MAX);
            let Some(cluster) = &node.cluster else {
                return NodeSample { bytes, ..NodeSample::default() };
            };
            let own = truth.get(&node.id).map_or(0, |(_, count)| *count);
            let mut phantom = 0;
            let mut missing = all - own;
            for (owner, replica) in
                cluster.catalogue().remote_states().filter(|(_, it)| it.is_shown())
            {
                let held = &replica.node_state;
                let right = match truth.get(&owner) {
                    None => 0,
                    Some((own, count)) if (own.epoch, own.ver) == (held.epoch, held.ver) => {
                        missing -= count;
                        continue;
                    }
                    Some((own, _)) => {
                        topics(held).filter(|key| own.get(key).is_some()).count() as u32
                    }
                };
                missing -= right;
                phantom += topics(held).count() as u32 - right;
            }
            let members = cluster.membership().active().len() as u32 + 1;
            NodeSample { runs: true, members, phantom, missing, bytes }
        });
        let nodes: Vec<NodeSample> = nodes.collect();
        let bytes = self.nodes.iter_mut().map(|node| std::mem::take(&mut node.bytes)).sum();
        let agreement = self.oracle.views.agreement();
        if let Some(recorder) = self.recorder.as_deref_mut() {
            recorder.sample(&Sample { t: self.now, nodes, bytes, agreement });
        }
    }
}
