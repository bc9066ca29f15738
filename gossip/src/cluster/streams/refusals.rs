//! Streams that end before a hello, and what each end learns of the reason.

use grapevine_protocol::Moment;

use crate::cluster::keys::Origin;
use crate::cluster::{Cluster, ConnId, Output, SeedTrouble};
use crate::envelope::OpenError;

/// The last frame for a caller whose envelopes this node cannot open. It has no envelope, since the
/// two share none. It tells a stranger nothing about the node, and only selects the text of the
/// caller's warning.
const NOTICES: [(SeedTrouble, &[u8]); 3] = [
    (SeedTrouble::OtherKey, b"refused: key"),
    (SeedTrouble::OtherName, b"refused: name"),
    (SeedTrouble::OtherVersion, b"refused: version"),
];

impl Cluster {
    /// Handles a frame that cannot be opened. The stream ends afterwards.
    #[cold]
    pub(super) fn refuse_frame(&mut self, now: Moment, id: ConnId, bytes: &[u8], error: OpenError) {
        self.log_other_version(bytes);
        let trouble = match error {
            OpenError::Key | OpenError::Forged | OpenError::Unencrypted => SeedTrouble::OtherKey,
            OpenError::Cluster => SeedTrouble::OtherName,
            OpenError::Version if self.envelopes.codec().other_version(bytes).is_some() => {
                SeedTrouble::OtherVersion
            }
            _ => SeedTrouble::NotGossip,
        };
        let Some(conn) = self.streams.conn(id) else { return };
        let origin = if conn.is_acceptor() {
            let notice = NOTICES.iter().find(|(reason, _)| *reason == trouble);
            let origin = Origin::Caller(conn.addr);
            self.outputs.extend(notice.map(|(_, notice)| Output::Write(id, notice.to_vec())));
            origin
        } else if let Some((reason, _)) = NOTICES.iter().find(|(_, notice)| *notice == bytes) {
            conn.trouble = Some(*reason);
            return;
        } else {
            conn.trouble = Some(trouble);
            Origin::Called(conn.addr)
        };
        if self.envelopes.has_keys() || matches!(error, OpenError::Key | OpenError::Cluster) {
            self.refuse_envelope(now, origin, bytes, error);
        }
    }

    /// Notes that the other end is too old. The stream ends afterwards.
    #[cold]
    pub(super) fn refuse_older_node(&mut self, id: ConnId) {
        if let Some(conn) = self.streams.conn(id) {
            conn.trouble = Some(SeedTrouble::OtherVersion);
        }
    }

    /// Notes that the other end speaks another protocol.
    pub(in crate::cluster) fn handle_unframed(&mut self, id: ConnId, bytes: &[u8]) {
        if let Some(conn) = self.streams.conn(id) {
            let is_http = bytes.starts_with(b"HTTP");
            conn.trouble = Some(if is_http { SeedTrouble::Http } else { SeedTrouble::NotGossip });
        }
    }
}
