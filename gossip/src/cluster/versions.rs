//! Chooses the wire version to speak. A node also speaks the previous version, so nodes can be
//! upgraded one by one.

use super::Cluster;
use crate::envelope::{WIRE_VERSION, oldest_spoken};
use crate::node_state::ProducerId;

impl Cluster {
    /// Speaks versions up to `newest`. Tests use this for an upgrade to a version that does not
    /// exist yet. The messages stay those of the current version.
    pub fn pretend_version(&mut self, newest: u8) {
        self.envelopes.codec_mut().set_newest(newest);
        self.producers.wire = newest;
    }

    /// Sends in the oldest version until [`choose_version`](Self::choose_version), because a new
    /// member may not speak a newer one.
    pub(super) fn speak_oldest(&mut self) {
        let codec = self.envelopes.codec_mut();
        codec.speak(oldest_spoken(codec.newest()));
    }

    /// Sends in the newest version that all members speak.
    pub(super) fn choose_version(&mut self) {
        let newest = self.envelopes.codec().newest();
        let oldest = oldest_spoken(newest);
        if oldest == newest {
            return;
        }
        let speaks = |node| {
            let node_state = self.catalogue.node_state(node)?;
            Some(node_state.record(ProducerId::NSQD)?.wire)
        };
        let members = self.membership.active().keys();
        let common = members.map(|&node| speaks(node).unwrap_or(0)).min().unwrap_or(0);
        self.envelopes.codec_mut().speak(common.clamp(oldest, newest));
    }

    /// Logs a node of this cluster that speaks another version, once for each node. `bytes` is a
    /// refused envelope.
    #[cold]
    pub(super) fn log_other_version(&mut self, bytes: &[u8]) {
        let Some((version, node)) = self.envelopes.codec().other_version(bytes) else { return };
        if self.refusals.note_foreign(node) {
            tracing::warn!(
                %node, version, own_version = WIRE_VERSION,
                "a node speaks another version of gossip; it is ignored until both run the same or \
                 adjacent versions"
            );
        }
    }
}
