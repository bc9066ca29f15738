//! Digests show two nodes cheaply whether and where they differ.
//!
//! A digest has hashes of all heads, in buckets. A node sends its digest to one member every half
//! second, or every second among 1,000 nodes. The receiver finds the changes that broadcasts
//! missed.
//!
//! Owners fall into about `sqrt(n)` buckets by a keyed hash. A bucket's value is the XOR of keyed
//! hashes of its owners' heads. Equal buckets mean equal heads, so an idle cluster exchanges only
//! four bytes for each bucket. A value has 32 bits: one comparison in four thousand million
//! misses a difference, and finds it after the next write.

use crate::NodeId;
use crate::keyed::hash_words;

/// Most buckets of a digest.
pub const BUCKETS_MAX: usize = 128;

const _: () = assert!(BUCKETS_MAX.is_power_of_two(), "buckets are folded in half");

/// The digest of what one node knows, kept up to date with each change.
///
/// The digest has [`BUCKETS_MAX`] values. Each of `n` buckets is the XOR of every `n`-th value.
#[derive(Clone, Debug)]
pub struct Digest {
    key: u64,
    values: [u32; BUCKETS_MAX],
    owners: usize,
}

impl Digest {
    /// An empty digest. `key` differs between clusters, so that states with equal hashes cannot be
    /// prepared.
    pub const fn new(key: u64) -> Self {
        Self { key, values: [0; BUCKETS_MAX], owners: 0 }
    }

    /// Number of buckets for `owners` owners: the power of two at or above the square root.
    fn count(owners: usize) -> usize {
        owners.isqrt().max(1).next_power_of_two().min(BUCKETS_MAX)
    }

    /// The bucket of `owner` among [`BUCKETS_MAX`]. Among `n` buckets it is this number modulo `n`.
    pub fn bucket(&self, owner: NodeId) -> usize {
        (hash_words(self.key, [owner.0]) % BUCKETS_MAX as u64) as usize
    }

    /// Replaces the value of `owner`'s node state by that of `head` (epoch and version), and
    /// returns it. `None` or version 0 removes it. `counted` is what the last call for `owner`
    /// returned, or 0.
    #[must_use = "it is asked for at the next change"]
    pub fn replace(&mut self, owner: NodeId, counted: u32, head: Option<(u64, u64)>) -> u32 {
        mutant!(DigestIgnoresVersion && counted != 0, return counted);
        let value = match head {
            None | Some((_, 0)) => 0,
            Some((epoch, ver)) => (hash_words(self.key, [owner.0, epoch, ver]) as u32).max(1),
        };
        if value != counted {
            self.values[self.bucket(owner)] ^= counted ^ value;
            self.owners = self.owners + usize::from(value != 0) - usize::from(counted != 0);
        }
        value
    }

    /// The values of `count` buckets, a power of two up to [`BUCKETS_MAX`]. With `None`, the number
    /// of owners decides.
    pub fn values(&self, count: Option<usize>) -> Vec<u32> {
        let count = count.unwrap_or_else(|| Self::count(self.owners));
        debug_assert!(count.is_power_of_two() && count <= BUCKETS_MAX, "{count}");
        let mut values = self.values;
        let mut left = BUCKETS_MAX;
        while left > count.max(1) {
            left /= 2;
            let (low, high) = values[..2 * left].split_at_mut(left);
            for (value, more) in low.iter_mut().zip(high) {
                *value ^= *more;
            }
        }
        values[..left].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_n_buckets_is_the_xor_of_every_nth_value() {
        let mut digest = Digest::new(7);
        for owner in 0..1000 {
            let _counted = digest.replace(NodeId(owner), 0, Some((1, owner + 1)));
        }
        let every = |at: usize, count: usize| {
            digest.values.iter().skip(at).step_by(count).fold(0, |all, value| all ^ value)
        };
        for count in [1, 2, 4, 8, 16, 32, 64, BUCKETS_MAX] {
            let all: Vec<u32> = (0..count).map(|at| every(at, count)).collect();
            assert_eq!(digest.values(Some(count)), all, "{count}");
        }
    }
}
