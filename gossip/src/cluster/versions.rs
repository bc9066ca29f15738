//! Refuses nodes that are older than release 0.6.0.
//!
//! Such a node takes part in a join, even if it has an older wire version, because a join has a
//! [lower version](crate::envelope::JOIN_VERSION). So this node gets its record. From then on all
//! that it sends is dropped, and it is soon down like any silent member.

use grapevine_protocol::VERSION;

use super::Cluster;
use crate::NodeId;
use crate::envelope::WIRE_VERSION;
use crate::node_state::{NodeState, ProducerId};
use crate::producer::{ProducerRecord, release_of};

/// The major and minor number of the oldest release that may be a member. The wire version does not
/// tell, because 0.2.0 to 0.5.0 write the present one.
const OLDEST_RELEASE: (u64, u64) = (0, 6);

impl Cluster {
    /// Acts as a node of an earlier release, for tests. It announces and opens versions up to
    /// `newest`, and writes the lowest one.
    pub fn pretend_version(&mut self, newest: u8) {
        self.envelopes.codec_mut().pretend_version(newest);
        self.producers.wire = newest;
    }

    /// The nodes that this one refuses, because they are too old.
    pub fn older_nodes(&self) -> impl Iterator<Item = NodeId> {
        let states = self.catalogue.remote_states();
        states.filter(|(_, remote)| self.is_too_old(&remote.node_state)).map(|(node, _)| node)
    }

    /// Whether this process is known to be too old. A later one of its node may be upgraded.
    pub fn is_older_process(&self, node: NodeId, epoch: u64) -> bool {
        let node_state = self.catalogue.node_state(node);
        node_state.is_some_and(|it| it.epoch == epoch && self.is_too_old(it))
    }

    /// Whether the owner of `node_state` cannot open what this node writes, or runs a release that
    /// is refused.
    fn is_too_old(&self, node_state: &NodeState) -> bool {
        node_state.record(ProducerId::NSQD).is_some_and(|record| self.refuses(record))
    }

    /// The same for the record of the owner's nsqd.
    pub(crate) fn refuses(&self, record: &ProducerRecord) -> bool {
        let written = self.envelopes.codec().format().version;
        // This runs for each member, and nearly all of them have this node's version.
        let version = &record.producer.version;
        record.wire < written || *version != VERSION && is_refused_release(version)
    }

    /// Logs the nodes that are too old, once for each node.
    pub(super) fn log_older_nodes(&mut self) {
        for node in Vec::from_iter(self.older_nodes()) {
            let record = self.catalogue.node_state(node).and_then(|it| it.record(ProducerId::NSQD));
            if let Some(record) = record
                && self.refusals.note_foreign(node)
            {
                tracing::warn!(
                    %node, name = %record.producer.node(), version = %record.producer.version,
                    "a node is too old for this one, and is refused; bring all nodes to 0.6.0 \
                     first, one release at a time, or stop all nodes before you upgrade them"
                );
            }
        }
    }

    /// Logs a node of this cluster that speaks another version, once for each node. `bytes` is a
    /// refused envelope.
    #[cold]
    pub(super) fn log_other_version(&mut self, bytes: &[u8]) {
        let Some((version, node)) = self.envelopes.codec().other_version(bytes) else { return };
        if self.refusals.note_foreign(node) {
            tracing::warn!(
                %node, version, own_version = WIRE_VERSION,
                "a node speaks another version of gossip, and is refused; upgrade one release at a \
                 time, or stop all nodes before you upgrade them"
            );
        }
    }
}

/// Whether `version`, such as `1.3.0+grapevine.0.4.0`, names a release that is too old. A version
/// in another form passes, since only a later release can have one.
fn is_refused_release(version: &str) -> bool {
    release_of(version).is_some_and(|release| release < OLDEST_RELEASE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        let is_refused = |release| is_refused_release(&format!("1.3.0+grapevine.{release}"));
        for release in ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.5.17"] {
            assert!(is_refused(release), "{release}");
        }
        for release in ["0.6.0", "0.6.1", "0.7.0-rc.1", "0.10.0", "1.0.0", "1.4.0", "next"] {
            assert!(!is_refused(release), "{release}");
        }
        assert!(!is_refused_release(VERSION));
    }
}
