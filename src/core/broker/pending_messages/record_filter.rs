//! A Bloom filter for the seqs of a few dozen records.

use xxhash_rust::xxh3::xxh3_64;

const WORDS: usize = 8;

/// Says of about 97 in 100 other records that they are not among 64 which were added.
#[derive(Debug, Default)]
pub(super) struct RecordFilter([u64; WORDS]);

/// The bits that stand for one record. They are in one word, so that a test reads memory once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    word: usize,
    bits: u64,
}

impl RecordFilter {
    pub(super) fn place_of(seq: u64) -> Place {
        let hash = xxh3_64(&seq.to_le_bytes());
        let bit = |byte: u32| 1_u64 << ((hash >> (8 * byte)) % 64);
        Place { word: hash as usize % WORDS, bits: bit(1) | bit(2) | bit(3) | bit(4) }
    }

    pub(super) fn add(&mut self, seq: u64) {
        let Place { word, bits } = Self::place_of(seq);
        self.0[word] |= bits;
    }

    pub(super) const fn may_have(&self, Place { word, bits }: Place) -> bool {
        self.0[word] & bits == bits
    }
}
