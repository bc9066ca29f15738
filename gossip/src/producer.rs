//! A producer as nsqlookupd describes it.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::codec::{Decode, Encode};
use crate::envelope::{ID_BITS_VERSION, Keyring};

/// Longest text field of a producer, in bytes: a full DNS name is 253, a hostname less.
pub const PRODUCER_FIELD_BYTES_MAX: usize = 255;

/// An nsqd as `/lookup` and `/nodes` list it; the fields are nsqlookupd's, in its order.
///
/// Source: `PeerInfo`, nsqlookupd/registration_db.go:27-38 (nsq 3103474b).
#[derive(Clone, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub struct Producer {
    /// `ip:port` its registration came from.
    pub remote_address: String,
    /// Name of its host.
    pub hostname: String,
    /// Address clients connect to.
    pub broadcast_address: String,
    /// Port of its TCP protocol.
    pub tcp_port: u16,
    /// Port of its HTTP API.
    pub http_port: u16,
    /// Version of its program.
    pub version: String,
    /// Its zone, or empty.
    pub topology_zone: String,
    /// Its region, or empty.
    pub topology_region: String,
}

impl Producer {
    /// See [`documents::Producer::stores_messages`](grapevine_protocol::documents::Producer).
    pub const fn stores_messages(&self) -> bool {
        grapevine_protocol::documents::Producer::has_ports_of_nsqd(
            self.tcp_port as i32,
            self.http_port as i32,
        )
    }

    /// `broadcast_address:tcp_port`. Registrations with the same address are the same nsqd.
    pub fn address(&self) -> String {
        format!("{}:{}", self.broadcast_address, self.tcp_port)
    }

    /// Compares by [`address`](Self::address), mostly without allocating the strings.
    pub fn cmp_address(&self, other: &Self) -> Ordering {
        let mine = self.broadcast_address.as_bytes();
        let theirs = other.broadcast_address.as_bytes();
        let both = mine.len().min(theirs.len());
        match mine[..both].cmp(&theirs[..both]) {
            Ordering::Equal if mine.len() == theirs.len() && self.tcp_port == other.tcp_port => {
                Ordering::Equal
            }
            // The ports differ, or one host begins with the other. Compare the whole addresses.
            Ordering::Equal => self.address().cmp(&other.address()),
            order => order,
        }
    }

    /// `broadcast_address:http_port`: how `/topic/tombstone` names a node.
    pub fn node(&self) -> String {
        format!("{}:{}", self.broadcast_address, self.http_port)
    }

    /// The same as a document of the HTTP API.
    pub fn document(&self) -> grapevine_protocol::documents::Producer {
        grapevine_protocol::documents::Producer {
            remote_address: self.remote_address.clone(),
            hostname: self.hostname.clone(),
            broadcast_address: self.broadcast_address.clone(),
            tcp_port: i32::from(self.tcp_port),
            http_port: i32::from(self.http_port),
            version: self.version.clone(),
            topology_zone: self.topology_zone.clone(),
            topology_region: self.topology_region.clone(),
        }
    }

    /// The text fields.
    pub(crate) const fn texts(&self) -> [&String; 6] {
        [
            &self.remote_address,
            &self.hostname,
            &self.broadcast_address,
            &self.version,
            &self.topology_zone,
            &self.topology_region,
        ]
    }

    /// Whether every text field is at most [`PRODUCER_FIELD_BYTES_MAX`] bytes.
    pub(crate) fn is_bounded(&self) -> bool {
        self.texts().iter().all(|text| text.len() <= PRODUCER_FIELD_BYTES_MAX)
    }

    /// Cuts every text field to [`PRODUCER_FIELD_BYTES_MAX`] bytes.
    pub(crate) fn bound(&mut self) {
        for field in [
            &mut self.remote_address,
            &mut self.hostname,
            &mut self.broadcast_address,
            &mut self.version,
            &mut self.topology_zone,
            &mut self.topology_region,
        ] {
            field.truncate(field.floor_char_boundary(PRODUCER_FIELD_BYTES_MAX));
        }
    }
}

/// The record of a producer in its owner's node state: its address, ports and program version, and
/// whether it is active or draining.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct ProducerRecord {
    /// The producer itself.
    pub producer: Arc<Producer>,
    /// False while it has been silent for longer than the inactive-producer timeout.
    pub active: bool,
    /// Whether the producer only delivers the messages it has, and takes no new ones. Consumers
    /// find it in `/lookup`. Publishers do not find it in `/nodes`.
    pub draining: bool,
    /// Wall-clock time (ns since 1970) of the registration or of the last change above. Its lowest
    /// bits may be the [id bits](Self::id_bits).
    pub last_update_ns: i64,
    /// The keys of its node, if this is the node's own nsqd.
    pub keys: KeyIds,
    /// The newest wire version that its node speaks; 0 if this is not the node's own nsqd.
    pub wire: u8,
}

// Members of release 0.6.0 relay records, and could not decode a new field. They only show the time
// in `/debug`, where its last 66 microseconds do not matter. So the id bits travel in their place.
impl ProducerRecord {
    /// The lowest 16 bits of the message ids of its node; `None` if the node has announced none.
    pub fn id_bits(&self) -> Option<u16> {
        (self.wire >= ID_BITS_VERSION).then_some(self.last_update_ns as u16)
    }

    /// The same record with these [id bits](Self::id_bits).
    pub(crate) fn with_id_bits(self, bits: u16) -> Self {
        let last_update_ns = self.last_update_ns & !i64::from(u16::MAX) | i64::from(bits);
        Self { last_update_ns, wire: self.wire.max(ID_BITS_VERSION), ..self }
    }
}

impl ProducerRecord {
    /// Whether its node takes all messages of this release, and the legs of lookup consumers. A
    /// stock nsqd does not, nor does a node of release 0.6.0.
    pub fn is_current_release(&self) -> bool {
        // Only a node's own nsqd has a wire version.
        self.wire > 0 && release_of(&self.producer.version).is_some_and(|release| release >= (0, 7))
    }
}

/// The major and minor number of Grapevine's release in `version`.
pub(crate) fn release_of(version: &str) -> Option<(u64, u64)> {
    let (_, release) = version.split_once("+grapevine.")?;
    let mut numbers = release.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

/// Ids of the keys that a node has: first the one it uses, then the others that it accepts. 0
/// stands for unencrypted gossip. Empty without a key file.
#[derive(Clone, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub struct KeyIds(Vec<u8>);

impl KeyIds {
    /// The ids of `ring`, with `used` as the key in use.
    pub fn of(ring: &Keyring, used: u8) -> Self {
        let others = ring.accepted().filter(|&id| id != used);
        Self(std::iter::once(used).chain(others).collect())
    }

    /// The key that the node uses; 0 without one.
    pub fn used(&self) -> u8 {
        self.0.first().copied().unwrap_or(0)
    }

    /// All keys that the node accepts, sorted; 0 alone without a key file.
    pub fn accepted(&self) -> Vec<u8> {
        if self.0.is_empty() {
            return vec![0];
        }
        let mut ids = self.0.clone();
        ids.sort_unstable();
        ids
    }

    /// Number of ids.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_compared_as_the_texts_they_are() {
        let hosts = ["", "a", "a.example", "a:1", "ab", "b", "a-b"];
        let at = |host: &str, tcp_port| Producer {
            broadcast_address: host.to_owned(),
            tcp_port,
            ..Producer::default()
        };
        let all: Vec<Producer> =
            hosts.iter().flat_map(|host| [0, 1, 9, 10, 4150].map(|port| at(host, port))).collect();
        for one in &all {
            for other in &all {
                assert_eq!(one.cmp_address(other), one.address().cmp(&other.address()));
            }
        }
    }
}
