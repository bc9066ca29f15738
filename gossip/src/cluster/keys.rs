//! The cluster's keys. Counts and logs refused envelopes.

use std::net::{IpAddr, SocketAddr};

use grapevine_protocol::Moment;

use super::{Cluster, ClusterTime, PeerStreamKeys};
use crate::envelope::{KEY_BYTES, Keyring, OpenError, claimed_sender};
use crate::node_state::ProducerId;
use crate::producer::KeyIds;

/// How an envelope came, and from where.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Origin {
    Datagram(SocketAddr),
    /// On a stream that the other end has opened.
    Caller(SocketAddr),
    /// On a stream that this node has opened.
    Called(SocketAddr),
}

impl Cluster {
    /// Encrypts and opens all gossip with `ring` from now on. `nonce_seed` must be new random bytes
    /// of this process. Only the first call uses them.
    ///
    /// The first call must come before the first [`handle`](Self::handle).
    pub fn set_keys(&mut self, now: ClusterTime, ring: Keyring, nonce_seed: [u8; KEY_BYTES]) {
        let ids = KeyIds::of(&ring, ring.used());
        self.local(now, |own| own.set_keys(ids));
        self.envelopes.set_keys(ring, nonce_seed);
    }

    /// Tells the other nodes which key this one uses. While an open stream has not left an earlier
    /// key, that one is `still_used`, and counts instead.
    pub fn report_keys(&mut self, now: ClusterTime, still_used: Option<u8>) {
        let Some(ring) = self.keys() else { return };
        let ids = KeyIds::of(ring, still_used.unwrap_or(ring.used()));
        if self.catalogue.own().record(ProducerId::NSQD).is_some_and(|own| own.keys != ids) {
            self.local(now, |own| own.set_keys(ids));
        }
    }

    /// The address of a node with another key that has just tried to join.
    pub fn refused_caller(&self, now: Moment) -> Option<IpAddr> {
        self.refusals.recent_caller(now)
    }

    /// The keys of this node, if it has any.
    pub fn keys(&self) -> Option<&Keyring> {
        self.envelopes.keys()
    }

    /// Whether this node accepts gossip without a key.
    pub fn is_open(&self) -> bool {
        self.envelopes.is_open()
    }

    /// Returns the keys for a new peer stream.
    pub fn peer_stream_keys(&mut self) -> PeerStreamKeys {
        self.envelopes.peer_stream_keys()
    }

    /// Counts a refused envelope. With a key at either end, also logs each reason once a minute.
    #[cold]
    pub(super) fn refuse_envelope(
        &mut self,
        now: Moment,
        origin: Origin,
        bytes: &[u8],
        error: OpenError,
    ) {
        let (Origin::Datagram(from) | Origin::Caller(from) | Origin::Called(from)) = origin;
        mutant!(AnswersJunk && origin == Origin::Datagram(from), self.send_swim(from, &[0; 1000]));
        match error {
            OpenError::Version => sometimes!("wire_version_refused"),
            OpenError::Cluster => sometimes!("other_cluster_refused"),
            OpenError::Damaged => sometimes!("damage_refused"),
            _ => {}
        }
        let reason = error.counter();
        self.count(reason);
        let is_other_name = error == OpenError::Cluster && origin != Origin::Datagram(from);
        if !self.envelopes.has_keys() && error != OpenError::Key && !is_other_name {
            return;
        }
        let is_of_key =
            matches!(error, OpenError::Key | OpenError::Forged | OpenError::Unencrypted);
        if is_of_key && origin == Origin::Caller(from) {
            self.refusals.note_caller(from.ip(), now);
        }
        if let Some(count) = self.refusals.note(reason, now) {
            tracing::warn!(
                reason = %error, count, key = bytes.get(1),
                address = %from,
                node = claimed_sender(bytes).map(|sender| tracing::field::display(sender.node)),
                "gossip refused; do both nodes have this key, and the same cluster name?"
            );
        }
    }
}
