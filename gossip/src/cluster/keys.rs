//! The cluster's keys. Counts and logs refused envelopes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use grapevine_protocol::Moment;

use super::{Cluster, ClusterTime};
use crate::envelope::datagram::DatagramCipher;
use crate::envelope::{
    EnvelopeCodec, KEY_BYTES, Keyring, OpenError, Sender, claimed_sender, is_encrypted,
};
use crate::producer::KeyIds;

/// Time between two log lines with the same reason.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// A node that cannot join calls its seeds more often than this.
const CALLER_REMEMBERED: Duration = Duration::from_secs(20);

/// How an envelope came, and from where.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Origin {
    Datagram(SocketAddr),
    /// On a stream that the other end has opened.
    Caller(SocketAddr),
    /// On a stream that this node has opened.
    Called(SocketAddr),
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// For each reason, the time of its last log line and the number of refusals since.
    logged: BTreeMap<&'static str, (Option<Moment>, u64)>,
    /// When a caller was last refused for its key, and its address. Datagrams do not count: those
    /// for a former owner of this address look forged too.
    caller: Option<(Moment, IpAddr)>,
}

impl Refusals {
    /// Counts a refusal. If a log line is due, returns the number since the last one.
    fn note(&mut self, reason: &'static str, now: Moment) -> Option<u64> {
        let (logged, count) = self.logged.entry(reason).or_default();
        *count += 1;
        if logged.is_some_and(|at| now.since(at) < LOG_PERIOD) {
            return None;
        }
        *logged = Some(now);
        Some(std::mem::take(count))
    }
}

impl Cluster {
    /// Encrypts and opens all gossip with `ring` from now on. `nonce_seed` must be new random bytes
    /// of this process. Only the first call uses them.
    ///
    /// The first call must come before the first [`handle`](Self::handle).
    pub fn set_keys(&mut self, now: ClusterTime, ring: Keyring, nonce_seed: [u8; KEY_BYTES]) {
        let ids = KeyIds::of(&ring);
        self.local(now, |own| own.set_keys(ids));
        if let Some(cipher) = &mut self.cipher {
            return cipher.set_ring(ring);
        }
        let mut cipher = DatagramCipher::new(ring, nonce_seed);
        self.counter = self.counter.max(cipher.first_counter());
        self.cipher = Some(cipher);
    }

    /// The address of a node with another key that has just tried to join.
    pub fn refused_caller(&self, now: Moment) -> Option<IpAddr> {
        let (at, caller) = self.refusals.caller?;
        (now.since(at) < CALLER_REMEMBERED).then_some(caller)
    }

    /// The keys of this node, if it has any.
    pub fn keys(&self) -> Option<&Keyring> {
        self.cipher.as_ref().map(DatagramCipher::ring)
    }

    /// Whether this node encrypts its gossip.
    pub(super) fn encrypts(&self) -> bool {
        self.keys().is_some_and(|ring| ring.used() != 0)
    }

    /// Whether this node accepts gossip without a key.
    pub fn is_open(&self) -> bool {
        self.keys().is_none_or(Keyring::accepts_unencrypted)
    }

    /// Opens a datagram.
    pub(super) fn opened<'a>(
        &mut self,
        bytes: &'a [u8],
    ) -> Result<(Sender, Cow<'a, [u8]>), OpenError> {
        let is_open = self.is_open() && !is_encrypted(bytes);
        let Some(cipher) = self.cipher.as_mut().filter(|_| !is_open) else {
            let (sender, body) = self.codec.open(bytes)?;
            return Ok((sender, Cow::Borrowed(body)));
        };
        let (sender, body) = cipher.open(self.codec.format(), self.membership.me().addr, bytes)?;
        Ok((sender, Cow::Owned(body)))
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
        if self.cipher.is_none() && error != OpenError::Key && !is_other_name {
            return;
        }
        let is_of_key =
            matches!(error, OpenError::Key | OpenError::Forged | OpenError::Unencrypted);
        if is_of_key && origin == Origin::Caller(from) {
            self.refusals.caller = Some((now, from.ip()));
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

/// Keys and envelopes for one stream that is not gossip.
#[derive(Debug)]
pub struct SideKeys {
    /// Envelopes without a key.
    pub codec: EnvelopeCodec,
    /// The keys of this node, if it has any.
    pub ring: Option<Keyring>,
    /// Whether this node encrypts its frames.
    pub encrypts: bool,
    /// Whether this node accepts unencrypted frames.
    pub is_open: bool,
    /// Random bytes for this stream alone.
    pub nonce: [u8; KEY_BYTES],
}

impl Cluster {
    /// Returns the keys for a new stream that is not gossip.
    pub fn side_keys(&mut self) -> SideKeys {
        SideKeys {
            codec: self.codec.clone(),
            ring: self.keys().cloned(),
            encrypts: self.encrypts(),
            is_open: self.is_open(),
            nonce: self.cipher.as_mut().map_or([0; KEY_BYTES], |cipher| cipher.nonce()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_a_minute_with_the_number_since() {
        let mut refusals = Refusals::default();
        let mut note = |reason, s: u64| refusals.note(reason, Moment(s * 1_000_000_000));
        assert_eq!([note("a", 0), note("a", 1), note("b", 1)], [Some(1), None, Some(1)]);
        assert_eq!([note("a", 59), note("a", 60), note("a", 61)], [None, Some(3), None]);
    }
}
