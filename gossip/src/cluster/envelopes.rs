//! Puts what this node sends into envelopes, and opens what it receives, with or without a key.

use std::borrow::Cow;
use std::net::SocketAddr;

use crate::envelope::datagram::DatagramCipher;
use crate::envelope::{EnvelopeCodec, KEY_BYTES, Keyring, OpenError, Sender, is_encrypted};
use crate::identity::ProcessId;

/// The keys of this node, and the numbers of its envelopes.
#[derive(Debug)]
pub(super) struct Envelopes {
    codec: EnvelopeCodec,
    /// Encrypts with the cluster's keys, if this node has any.
    cipher: Option<DatagramCipher>,
    /// The number of the last envelope. It is also a nonce, so it is never used twice.
    counter: u64,
}

impl Envelopes {
    pub(super) fn new(cluster_name: &str) -> Self {
        Self { codec: EnvelopeCodec::new(cluster_name), cipher: None, counter: 0 }
    }

    pub(super) fn codec(&self) -> &EnvelopeCodec {
        &self.codec
    }

    pub(super) fn codec_mut(&mut self) -> &mut EnvelopeCodec {
        &mut self.codec
    }

    /// The source of keys and nonces for the greeting of a stream.
    pub(super) fn cipher_mut(&mut self) -> Option<&mut DatagramCipher> {
        self.cipher.as_mut()
    }

    /// Uses `ring` from now on. Only the first call uses `nonce_seed`.
    pub(super) fn set_keys(&mut self, ring: Keyring, nonce_seed: [u8; KEY_BYTES]) {
        if let Some(cipher) = &mut self.cipher {
            return cipher.set_ring(ring);
        }
        let mut cipher = DatagramCipher::new(ring, nonce_seed);
        self.counter = self.counter.max(cipher.first_counter());
        self.cipher = Some(cipher);
    }

    pub(super) fn keys(&self) -> Option<&Keyring> {
        self.cipher.as_ref().map(DatagramCipher::ring)
    }

    pub(super) fn has_keys(&self) -> bool {
        self.cipher.is_some()
    }

    /// Whether this node encrypts its gossip.
    pub(super) fn encrypts(&self) -> bool {
        self.keys().is_some_and(|ring| ring.used() != 0)
    }

    /// Whether this node accepts gossip without a key.
    pub(super) fn is_open(&self) -> bool {
        self.keys().is_none_or(Keyring::accepts_unencrypted)
    }

    /// Opens a datagram for this node, whose address is `me`.
    pub(super) fn open_datagram<'a>(
        &mut self,
        me: SocketAddr,
        bytes: &'a [u8],
    ) -> Result<(Sender, Cow<'a, [u8]>), OpenError> {
        let is_open = self.is_open() && !is_encrypted(bytes);
        let Some(cipher) = self.cipher.as_mut().filter(|_| !is_open) else {
            let (sender, body) = self.codec.open(bytes)?;
            return Ok((sender, Cow::Borrowed(body)));
        };
        let (sender, body) = cipher.open(self.codec.format(), me, bytes)?;
        Ok((sender, Cow::Owned(body)))
    }

    /// Puts `body` into a datagram for the node at `to`.
    pub(super) fn wrap_datagram(&mut self, me: ProcessId, to: SocketAddr, body: &[u8]) -> Vec<u8> {
        let sender = self.next_sender(me);
        let encrypts = self.encrypts();
        match &mut self.cipher {
            Some(cipher) if encrypts => cipher.encrypt(self.codec.format(), sender, to, body),
            Some(_) | None => self.codec.wrap(sender, body),
        }
    }

    /// Puts `body` into a frame of a stream that is not encrypted.
    pub(super) fn wrap_plain_frame(&mut self, me: ProcessId, version: u8, body: &[u8]) -> Vec<u8> {
        let sender = self.next_sender(me);
        self.codec.wrap_in(version, sender, body)
    }

    /// Returns the keys for a new peer stream.
    pub(super) fn peer_stream_keys(&mut self) -> PeerStreamKeys {
        PeerStreamKeys {
            codec: self.codec.clone(),
            ring: self.keys().cloned(),
            nonce: self.cipher.as_mut().map_or([0; KEY_BYTES], |cipher| cipher.nonce()),
        }
    }

    fn next_sender(&mut self, me: ProcessId) -> Sender {
        self.counter += 1;
        Sender::new(me, self.counter)
    }
}

/// Keys and envelopes for one peer stream.
#[derive(Debug)]
pub struct PeerStreamKeys {
    /// Envelopes without a key.
    pub codec: EnvelopeCodec,
    /// The keys of this node, if it has any.
    pub ring: Option<Keyring>,
    /// Random bytes for this stream alone.
    pub nonce: [u8; KEY_BYTES],
}
