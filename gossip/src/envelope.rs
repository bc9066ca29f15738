//! The header of every datagram and every stream frame.
//!
//! ```text
//! version u8 | key id u8 | check u32 | sender u64 | epoch u64 | counter u64 | cluster u32 | body
//! ```
//! Integers are big-endian. Key id 0: the body is not encrypted. Other ids: see [`datagram`] for
//! datagrams and [`stream`] for frames; `check` is 0, because a tag covers all bytes. Each datagram
//! has a new `(sender, epoch, counter)`. `cluster` is a hash of the cluster's name. It detects
//! mistakes, not attacks. `check` is the CRC-32C of the bytes after it, seeded with the two before
//! it. UDP's checksum of 16 bits misses some flipped bits, and nodes would spread a damaged
//! node state. Such damage stopped Amazon S3 for eight hours on 20 July 2008.

pub mod datagram;
mod keyring;
pub mod stream;

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use crate::NodeId;
use crate::identity::ProcessId;

pub use self::datagram::{WINDOW_COUNTERS, Window};
pub use self::keyring::TAG_BYTES;
pub use keyring::{KEY_BYTES, KEYS_MAX, Key, Keyring, KeyringError};

/// Version of the wire format, envelope and body, in the envelopes that a node writes.
pub const WIRE_VERSION: u8 = 4;

/// The newest version that a node opens, and announces in its record. It only adds the messages
/// about `forget_after`. These go to no member with a lower version, and need no other envelope.
pub const ANNOUNCEMENTS_VERSION: u8 = 5;

/// The version in a record that has the [bits](crate::id_bits) of its node's message ids. No
/// envelope has this version.
pub const ID_BITS_VERSION: u8 = 6;

/// The version in the header of a call to join, and the lowest one that a node opens.
///
/// Gossip has had the same bytes since then, so a node that is too old can be called and named. A
/// header does not show that a node is too old; its record does.
pub const JOIN_VERSION: u8 = 2;

/// Bytes before the body.
pub const HEADER_BYTES: usize = 34;

/// Offsets of the checksum, the sender, and the hash of the cluster's name.
const CHECK_AT: usize = 2;
const SENDER_AT: usize = 6;
const CLUSTER_AT: usize = 30;

/// Key id of a body that is not encrypted.
const KEY_NONE: u8 = 0;

/// Reason why an envelope was refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum OpenError {
    /// Shorter than its header.
    #[error("truncated")]
    Truncated,
    /// Another version of the wire format.
    #[error("unknown wire version")]
    Version,
    /// Encrypted with a key this node does not have.
    #[error("unknown key")]
    Key,
    /// From another cluster.
    #[error("another cluster")]
    Cluster,
    /// The checksum is wrong.
    #[error("damaged")]
    Damaged,
    /// Not encrypted, but this node has a key.
    #[error("not encrypted")]
    Unencrypted,
    /// The tag is wrong: another key with this id, a changed byte, or another receiver.
    #[error("forged")]
    Forged,
    /// A repeated or very late datagram, or a frame out of order.
    #[error("replayed")]
    Replayed,
    /// From before the last known restart of its sender.
    #[error("from before the sender's restart")]
    OldEpoch,
}

impl OpenError {
    /// The counter of envelopes that were refused for this reason.
    pub fn counter(self) -> &'static str {
        match self {
            Self::Truncated => "dropped_truncated",
            Self::Version => "dropped_wire_version",
            Self::Key => "dropped_unknown_key",
            Self::Cluster => "dropped_other_cluster",
            Self::Damaged => "dropped_damaged",
            Self::Unencrypted => "dropped_unsealed",
            Self::Forged => "dropped_forged",
            Self::Replayed => "dropped_replayed",
            Self::OldEpoch => "dropped_old_epoch",
        }
    }
}

/// The sender that an envelope names.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Sender {
    /// The node.
    pub node: NodeId,
    /// Its epoch.
    pub epoch: u64,
    /// Number of the envelope in this epoch, or of the frame in its stream.
    pub counter: u64,
}

impl Sender {
    /// The sender of the envelope with this `counter` from `process`.
    pub const fn new(process: ProcessId, counter: u64) -> Self {
        Self { node: process.node, epoch: process.epoch, counter }
    }
}

/// Reads the sender without any check. `None` if the envelope is too short.
pub fn claimed_sender(bytes: &[u8]) -> Option<Sender> {
    let (words, _) = bytes.get(SENDER_AT..CLUSTER_AT)?.as_chunks();
    let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
    Some(Sender { node: NodeId(words.next()?), epoch: words.next()?, counter: words.next()? })
}

/// Reads the id of the key without any check. `None` if the envelope is too short.
pub fn claimed_key(bytes: &[u8]) -> Option<u8> {
    bytes.get(1).copied()
}

/// Whether the header says that the body is encrypted.
pub fn is_encrypted(bytes: &[u8]) -> bool {
    claimed_key(bytes).is_some_and(|key| key != KEY_NONE)
}

/// Cluster and wire versions of a node's envelopes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct WireFormat {
    /// Half of the hash of the cluster's name.
    pub cluster: [u8; 4],
    /// The wire version of envelopes that the node creates.
    pub version: u8,
    /// The newest wire version that the node opens.
    pub newest: u8,
}

impl WireFormat {
    /// Returns a copy that creates envelopes in `version`.
    pub fn in_version(self, version: u8) -> Self {
        Self { version, ..self }
    }

    /// Whether the node opens envelopes of this version.
    pub fn speaks(&self, version: u8) -> bool {
        (JOIN_VERSION..=self.newest).contains(&version)
    }
}

/// Creates and opens the envelopes of one cluster, without encryption.
#[derive(Clone, Debug)]
pub struct EnvelopeCodec {
    /// Hash of the cluster's name.
    cluster: u64,
    format: WireFormat,
}

impl EnvelopeCodec {
    /// The codec of the cluster called `name`.
    pub fn new(name: &str) -> Self {
        let mut hasher = SipHasher13::new_with_keys(0x6772_6170_6576_696e, 0x6531);
        hasher.write(name.as_bytes());
        let hash = hasher.finish();
        let [a, b, c, d, ..] = hash.to_be_bytes();
        let cluster = [a, b, c, d];
        let format = WireFormat { cluster, version: WIRE_VERSION, newest: ANNOUNCEMENTS_VERSION };
        Self { cluster: hash, format }
    }

    /// See [`Cluster::pretend_version`](crate::cluster::Cluster::pretend_version).
    pub(crate) fn pretend_version(&mut self, newest: u8) {
        self.format = WireFormat { version: JOIN_VERSION, newest, ..self.format };
    }

    /// A number that differs between clusters, for keyed hashes.
    pub fn hash_key(&self) -> u64 {
        self.cluster
    }

    /// Puts `body` into an envelope.
    pub fn wrap(&self, sender: Sender, body: &[u8]) -> Vec<u8> {
        self.wrap_in(self.format.version, sender, body)
    }

    /// Puts `body` into an envelope of this version.
    pub fn wrap_in(&self, version: u8, sender: Sender, body: &[u8]) -> Vec<u8> {
        let header = header_of(KEY_NONE, sender, self.format.in_version(version));
        let mut bytes = [&header[..], body].concat();
        set_check(&mut bytes);
        bytes
    }

    /// Checks an envelope, and returns its sender and body.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the envelope is damaged, unreadable or from another cluster.
    pub fn open<'a>(&self, bytes: &'a [u8]) -> Result<(Sender, &'a [u8]), OpenError> {
        open_unencrypted(self.format, bytes)
    }

    /// Returns version and sender of an envelope of this cluster whose version this node does not
    /// speak. This works because all versions have the same header.
    pub fn other_version(&self, bytes: &[u8]) -> Option<(u8, NodeId)> {
        let version = *bytes.first()?;
        let is_ours = bytes.get(CLUSTER_AT..HEADER_BYTES)? == self.format.cluster;
        let is_other = is_ours && !self.format.speaks(version);
        is_other.then_some((version, claimed_sender(bytes)?.node))
    }

    /// Cluster and wire versions of this node's envelopes.
    pub fn format(&self) -> WireFormat {
        self.format
    }
}

/// The header of an envelope, with 0 in place of the checksum.
fn header_of(key: u8, sender: Sender, format: WireFormat) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..CHECK_AT].copy_from_slice(&[format.version, key]);
    let words = [sender.node.0, sender.epoch, sender.counter];
    for (place, word) in header[SENDER_AT..CLUSTER_AT].as_chunks_mut::<8>().0.iter_mut().zip(words)
    {
        place.copy_from_slice(&word.to_be_bytes());
    }
    header[CLUSTER_AT..].copy_from_slice(&format.cluster);
    header
}

/// See [`EnvelopeCodec::open`].
fn open_unencrypted(format: WireFormat, bytes: &[u8]) -> Result<(Sender, &[u8]), OpenError> {
    let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or(OpenError::Truncated)?;
    if !format.speaks(header[0]) {
        return Err(OpenError::Version);
    }
    if header[1] != KEY_NONE {
        return Err(OpenError::Key);
    }
    if header[CLUSTER_AT..] != format.cluster {
        return Err(OpenError::Cluster);
    }
    if header[CHECK_AT..SENDER_AT] != check_of(bytes) {
        return Err(OpenError::Damaged);
    }
    let sender = claimed_sender(header).ok_or(OpenError::Truncated)?;
    Ok((sender, body))
}

/// Puts its checksum into an envelope that is not encrypted.
fn set_check(envelope: &mut [u8]) {
    let check = check_of(envelope);
    envelope[CHECK_AT..SENDER_AT].copy_from_slice(&check);
}

/// Checks version and cluster of an encrypted envelope. Returns the id of its key.
fn key_of(header: &[u8; HEADER_BYTES], format: WireFormat) -> Result<u8, OpenError> {
    if !format.speaks(header[0]) {
        return Err(OpenError::Version);
    }
    if header[CLUSTER_AT..] != format.cluster {
        return Err(OpenError::Cluster);
    }
    if header[1] == KEY_NONE { Err(OpenError::Unencrypted) } else { Ok(header[1]) }
}

/// The sender that an encrypted envelope names.
fn sender_in(header: &[u8; HEADER_BYTES]) -> Sender {
    claimed_sender(header).expect("a whole header names a sender")
}

/// The checksum of an envelope. `bytes` must contain the whole header.
fn check_of(bytes: &[u8]) -> [u8; 4] {
    let begin = u32::from(u16::from_be_bytes([bytes[0], bytes[1]]));
    crc32c::crc32c_append(begin, &bytes[SENDER_AT..]).to_be_bytes()
}
