//! Adds to the oracle's measurements what only the world knows: the network, packets and topics.

use grapevine_gossip::message::describe_frame;

use super::World;
use super::lookups::topics;
use super::node::Arrival;
use crate::evidence::{Packet, Repair};
use crate::network::Components;
use crate::oracle::{Finding, Subject};

impl World<'_> {
    /// Tells the oracle which nodes reach each other, after a process or a fault began or ended.
    pub(super) fn regroup(&mut self) {
        let nodes = &self.nodes;
        let works = |index: usize| {
            let node = &nodes[index];
            node.cluster.is_some() && !node.is_paused() && !node.is_stranger
        };
        let connects = |one: usize, other: usize| {
            self.network.connects(one, other) && nodes[one].wire == nodes[other].wire
        };
        let components = Components::new(nodes.len(), works, connects);
        self.oracle.views.regroup(components, self.moment());
        self.keep_findings(None);
    }

    /// Stores the measurements that the present event has ended. `arrival` is its input, if any.
    pub(super) fn keep_findings(&mut self, arrival: Option<&Arrival>) {
        if self.oracle.views.findings.is_empty() {
            return;
        }
        for mut finding in self.oracle.views.findings.take() {
            if finding.view.topic.is_none() {
                finding.view.topic = self.affected_topic(&finding);
            }
            let Finding { subject, mut view, .. } = finding;
            if view.repair.is_some() {
                let packet = arrival.and_then(|arrival| self.packet(view.node, arrival));
                view.repair = Some(Repair { event: self.stats.events, packet });
            }
            let evidence = &mut self.stats.evidence;
            match subject {
                Subject::Members => evidence.members = Some(view),
                Subject::Lookups => evidence.lookups = Some(view),
                Subject::Change => {
                    self.stats.staleness_ms.push(view.ms());
                    evidence.changes.push(view);
                }
                Subject::ChangeDuringFault => evidence.changes_during_faults.push(view),
                Subject::Phantom => evidence.phantom = Some(view),
                Subject::FalseDown => evidence.false_downs.push(view),
            }
        }
    }

    fn packet(&self, to: usize, arrival: &Arrival) -> Option<Packet> {
        let (tag, kind) = match arrival {
            Arrival::Datagram(packet) => (packet.tag, self.describe(Some(to), &packet.bytes)),
            Arrival::Frame { bytes, tag, .. } => (*tag, describe_frame(bytes)),
            _ => return None,
        };
        Some(Packet { id: tag.id, from: tag.from as usize, kind })
    }

    /// A topic whose lookup is affected when a node is wrong about a whole peer.
    fn affected_topic(&self, finding: &Finding) -> Option<String> {
        let catalogue = |node: usize| Some(self.nodes.get(node)?.cluster.as_ref()?.catalogue());
        let held = catalogue(finding.view.node).and_then(|it| it.node_state(finding.owner));
        let own = catalogue(finding.view.peer).and_then(|it| it.node_state(finding.owner));
        let key = match (finding.subject, held, own) {
            (Subject::Change | Subject::ChangeDuringFault, ..) => None,
            (Subject::Members | Subject::Lookups, Some(held), Some(own)) => topics(own)
                .find(|key| held.get(key).is_none())
                .or_else(|| topics(held).find(|key| own.get(key).is_none()))
                .or_else(|| topics(own).next()),
            _ => topics(held.or(own)?).next(),
        };
        key.map(|key| key.topic.to_string())
    }
}
