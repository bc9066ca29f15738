//! The keys of simulated nodes, and their rotation while all nodes run.

use std::borrow::Cow;
use std::net::SocketAddr;

use grapevine_gossip::envelope::datagram::reveal;
use grapevine_gossip::envelope::{KEY_BYTES, Key, Keyring};

use super::{World, nanos};
use crate::rng::Domain;

/// Time between two steps, in ns. The nodes take each step one after the other, in half this time.
const STEP: u64 = 8_000_000_000;

/// Ids of the keys after each step, the used key first. Steps: accept the new key, use it, remove
/// the old one.
const STEPS: [&[u8]; 4] = [&[1], &[1, 2], &[2, 1], &[2]];

/// The keys after `step` steps.
fn ring(step: usize) -> Keyring {
    let ids = STEPS[step];
    let keys = ids.iter().map(|&id| Key { id, secret: [id; KEY_BYTES] });
    Keyring::new(keys.collect(), ids[0]).expect("the keys differ")
}

impl World<'_> {
    /// Gives a node the keys that are in its key file at this time, if the plan has keys.
    pub(super) fn read_keys(&mut self, index: usize) {
        let Some(change) = self.plan.change_key else { return };
        let begins = nanos(change) + STEP / 2 * index as u64 / self.nodes.len() as u64;
        let past = self.now.checked_sub(begins);
        let step = past.map_or(0, |past| (1 + past / STEP).min(3) as usize);
        let node = &mut self.nodes[index];
        let now = self.now;
        let Some(cluster) = node.cluster.as_mut() else { return };
        let ring = ring(step);
        if cluster.keys() == Some(&ring) {
            return;
        }
        let draw = Domain::new(self.plan.seed, "keys").draw(&[index as u64, node.starts.into()]);
        let mut nonce_seed = [0; KEY_BYTES];
        for (at, word) in nonce_seed.as_chunks_mut::<8>().0.iter_mut().enumerate() {
            word.copy_from_slice(&draw.bits(at as u64).to_le_bytes());
        }
        cluster.set_keys(node.clock.read(now), ring, nonce_seed);
    }

    /// Decrypts a datagram for the rules, if the plan has keys.
    pub(super) fn revealed<'a>(&self, to: SocketAddr, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let revealed = self.plan.change_key.and_then(|_| reveal(&ring(1), to, bytes));
        revealed.map_or(Cow::Borrowed(bytes), Cow::Owned)
    }
}
