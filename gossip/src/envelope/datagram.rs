//! Encrypted datagrams.
//!
//! ```text
//! header, 34 bytes, as without a key, but with the key's id and check 0 | encrypted body | tag
//! ```
//! The sub-key is HKDF(key, "datagram", sender, epoch), and the counter is the nonce. The tag also
//! covers the header and the receiver's address, which is not in the datagram. So only the receiver
//! can open a datagram.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::keyring::{Cipher, KEY_BYTES, Keyring, derive};
use super::{HEADER_BYTES, KEY_NONE, OpenError, Sender, WireFormat, header_of, key_of, sender_in};
use crate::NodeId;

/// Maximum number of recorded senders: as many as a cluster can have members. Only senders with an
/// accepted key are recorded. A new one replaces the sender that was silent for the longest time.
pub const SENDERS_MAX: usize = crate::membership::MEMBERS_MAX;

/// Encrypts this node's datagrams. Opens each datagram of other nodes only once.
#[derive(Debug)]
pub struct DatagramCipher {
    ring: Keyring,
    /// Random bytes of this process.
    nonce_seed: NonceSource,
    /// This node, its epoch, and the cipher for its datagrams.
    own: Option<(NodeId, u64, Cipher)>,
    senders: BTreeMap<NodeId, SeenSender>,
    /// Number of opened datagrams.
    opened: u64,
}

/// The latest epoch of a sender, and the datagrams received in it.
#[derive(Debug)]
struct SeenSender {
    epoch: u64,
    window: Window,
    /// Key id and cipher of the last datagram.
    cipher: Option<(u8, Cipher)>,
    /// [`DatagramCipher::opened`] after the last datagram.
    last: u64,
}

/// Derives nonces from random bytes of the caller.
struct NonceSource {
    secret: [u8; KEY_BYTES],
    drawn: u64,
}

impl std::fmt::Debug for NonceSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NonceSource({})", self.drawn)
    }
}

impl DatagramCipher {
    /// Encrypts with the keys of `ring`. `nonce_seed` must be new random bytes in each process.
    pub fn new(ring: Keyring, nonce_seed: [u8; KEY_BYTES]) -> Self {
        let nonce_seed = NonceSource { secret: nonce_seed, drawn: 0 };
        Self { ring, nonce_seed, own: None, senders: BTreeMap::new(), opened: 0 }
    }

    /// The keys.
    pub fn ring(&self) -> &Keyring {
        &self.ring
    }

    /// Replaces the keys. Datagrams that were opened before are still refused.
    pub fn set_ring(&mut self, ring: Keyring) {
        self.ring = ring;
        self.own = None;
        for heard in self.senders.values_mut() {
            heard.cipher = None;
        }
    }

    /// Number of recorded senders, at most [`SENDERS_MAX`].
    pub fn senders(&self) -> usize {
        self.senders.len()
    }

    /// Returns 32 new random bytes at each call.
    pub fn nonce(&mut self) -> [u8; KEY_BYTES] {
        self.nonce_seed.drawn += 1;
        derive(
            &self.nonce_seed.secret,
            &[&b"nonce"[..], &self.nonce_seed.drawn.to_be_bytes()].concat(),
        )
    }

    /// Returns a random first counter for datagrams. Two processes that run from copies of one disk
    /// can have the same node id and epoch. They must not use the same nonces.
    pub fn first_counter(&mut self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.nonce();
        u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 2
    }

    /// Encrypts `body` for the node at `to`. `sender` must have a new counter.
    pub fn encrypt(
        &mut self,
        format: WireFormat,
        sender: Sender,
        to: SocketAddr,
        body: &[u8],
    ) -> Vec<u8> {
        let id = self.ring.used();
        let header = header_of(id, sender, format);
        let is_other = |own: &(NodeId, u64, Cipher)| (own.0, own.1) != (sender.node, sender.epoch);
        if self.own.as_ref().is_none_or(is_other) {
            let secret = self.ring.secret(id).expect("a keyring has the key it uses");
            self.own = Some((sender.node, sender.epoch, cipher_of(secret, sender)));
        }
        let mut bytes = [&header[..], body].concat();
        if let Some((.., cipher)) = &self.own {
            let covered = covered(&header, to);
            let tag = cipher.encrypt(sender.counter, &covered, &mut bytes[HEADER_BYTES..]);
            bytes.extend_from_slice(&tag);
        }
        bytes
    }

    /// Opens a datagram for this node, whose address is `me`.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the key is not accepted, or the datagram is for another node or not new.
    pub fn open(
        &mut self,
        format: WireFormat,
        me: SocketAddr,
        bytes: &[u8],
    ) -> Result<(Sender, Vec<u8>), OpenError> {
        let (header, encrypted) = bytes.split_first_chunk().ok_or(OpenError::Truncated)?;
        let id = key_of(header, format)?;
        let secret = self.ring.secret(id).ok_or(OpenError::Key)?;
        let sender = sender_in(header);
        let known = self.senders.get(&sender.node);
        match known {
            Some(heard) if heard.epoch > sender.epoch => return Err(OpenError::OldEpoch),
            Some(heard) if heard.epoch == sender.epoch && !heard.window.is_new(sender.counter) => {
                return Err(OpenError::Replayed);
            }
            Some(_) | None => {}
        }
        let same = known.filter(|heard| heard.epoch == sender.epoch);
        let cached = same.and_then(|heard| heard.cipher.as_ref()).filter(|(key, _)| *key == id);
        let derived = cached.is_none().then(|| cipher_of(secret, sender));
        let Some(cipher) = derived.as_ref().or(cached.map(|(_, cipher)| cipher)) else {
            return Err(OpenError::Key);
        };
        let body = cipher.open(sender.counter, &covered(header, me), encrypted)?;
        self.record(sender, derived.map(|cipher| (id, cipher)));
        Ok((sender, body))
    }

    /// Records an opened datagram. `cipher`: its key id and cipher, if not cached yet.
    fn record(&mut self, sender: Sender, cipher: Option<(u8, Cipher)>) {
        self.opened += 1;
        let last = self.opened;
        if let Some(heard) = self.senders.get_mut(&sender.node)
            && heard.epoch == sender.epoch
        {
            heard.window.see(sender.counter);
            heard.last = last;
            if cipher.is_some() {
                heard.cipher = cipher;
            }
            return;
        }
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&sender.node) {
            let silent = self.senders.iter().min_by_key(|(_, heard)| heard.last);
            if let Some(node) = silent.map(|(&node, _)| node) {
                self.senders.remove(&node);
            }
        }
        let window = Window::new(sender.counter);
        self.senders.insert(sender.node, SeenSender { epoch: sender.epoch, window, cipher, last });
    }
}

/// Decrypts a datagram for the node at `to` without recording it, and sets its key id to 0. The
/// simulator reads the traffic of its nodes with this.
pub fn reveal(ring: &Keyring, to: SocketAddr, bytes: &[u8]) -> Option<Vec<u8>> {
    let (header, encrypted) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let secret = ring.secret(header[1])?;
    let sender = sender_in(header);
    let body =
        cipher_of(secret, sender).open(sender.counter, &covered(header, to), encrypted).ok()?;
    let mut revealed = [&header[..], &body].concat();
    revealed[1] = KEY_NONE;
    Some(revealed)
}

/// The cipher for a sender's datagrams of one epoch.
fn cipher_of(secret: &[u8; KEY_BYTES], sender: Sender) -> Cipher {
    let context =
        [&b"datagram"[..], &sender.node.0.to_be_bytes(), &sender.epoch.to_be_bytes()].concat();
    Cipher::derive(secret, &context)
}

/// The bytes that the tag covers besides the body: the header and the receiver's address.
fn covered(header: &[u8; HEADER_BYTES], to: SocketAddr) -> [u8; HEADER_BYTES + 18] {
    let ip = match to.ip() {
        std::net::IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        std::net::IpAddr::V6(ip) => ip,
    };
    let mut covered = [0; HEADER_BYTES + 18];
    covered[..HEADER_BYTES].copy_from_slice(header);
    covered[HEADER_BYTES..HEADER_BYTES + 16].copy_from_slice(&ip.octets());
    covered[HEADER_BYTES + 16..].copy_from_slice(&to.port().to_be_bytes());
    covered
}

/// How far a counter may be behind the highest one of its sender.
pub const WINDOW_COUNTERS: u64 = 1024;

/// The last counters received from one sender.
#[derive(Clone, Debug)]
pub struct Window {
    highest: u64,
    /// One bit for each counter, at `counter % WINDOW_COUNTERS`.
    seen: [u64; 16],
}

impl Window {
    /// A window in which only `first` was seen.
    pub fn new(first: u64) -> Self {
        let mut window = Self { highest: first, seen: [0; 16] };
        window.set(first);
        window
    }

    /// Whether `counter` is in or above the window and was not seen.
    pub fn is_new(&self, counter: u64) -> bool {
        let (word, bit) = place(counter);
        counter > self.highest
            || self.highest - counter < WINDOW_COUNTERS && self.seen[word] & bit == 0
    }

    /// Records `counter`, which must be [new](Self::is_new).
    pub fn see(&mut self, counter: u64) {
        if counter > self.highest {
            if counter - self.highest >= WINDOW_COUNTERS {
                self.seen = [0; 16];
            } else {
                for skipped in self.highest + 1..counter {
                    let (word, bit) = place(skipped);
                    self.seen[word] &= !bit;
                }
            }
            self.highest = counter;
        }
        self.set(counter);
    }

    fn set(&mut self, counter: u64) {
        let (word, bit) = place(counter);
        self.seen[word] |= bit;
    }
}

/// Word and bit of a counter.
fn place(counter: u64) -> (usize, u64) {
    let at = counter % WINDOW_COUNTERS;
    ((at / 64) as usize, 1 << (at % 64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_counter_is_taken_once_and_only_while_it_is_recent(
            start in prop_oneof![Just(0), Just(u64::MAX / 2), any::<u64>()],
            steps in proptest::collection::vec((any::<bool>(), 0..3000_u64), 1..400),
        ) {
            let mut window = Window::new(start);
            let mut highest = start;
            let mut seen = BTreeSet::from([start]);
            for (is_ahead, step) in steps {
                let counter = if is_ahead {
                    highest.saturating_add(step / 10)
                } else {
                    highest.saturating_sub(step)
                };
                let is_new = !seen.contains(&counter)
                    && (counter > highest || highest - counter < WINDOW_COUNTERS);
                prop_assert_eq!(window.is_new(counter), is_new);
                if is_new {
                    window.see(counter);
                    seen.insert(counter);
                    highest = highest.max(counter);
                }
            }
        }
    }
}
