//! Hashes that differ between clusters.
//!
//! They compare views and recognise repeated updates. They do not prevent forgery: a member that
//! could prepare equal hashes can lie without them.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A hash of `words` (XXH3, 64 bits), which depends on their number too.
pub(crate) fn hash_words<const N: usize>(key: u64, words: [u64; N]) -> u64 {
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), key)
}
