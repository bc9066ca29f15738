//! Hashes of the table that follow each change, so that two nodes find their differences without
//! reading all of it.
//!
//! The entries are spread over leaves by the hash of their topic, and each branch has a row of
//! leaves. The hash of either is the XOR of the hashes of its entries. All entries of a topic share
//! a leaf, so they always travel together.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::stable_hash;

use super::{Entry, Section, Subject};

/// Number of branches, and of the leaves of each. A leaf of a full table has about six entries.
pub(super) const FANOUT: usize = 64;

/// The hashes of a table, and the subjects in each leaf.
#[derive(Debug, Default)]
pub(super) struct Digest {
    /// Those that have entries, by their number: `branch * FANOUT + place`.
    leaves: BTreeMap<usize, Leaf>,
    branches: BTreeMap<usize, u64>,
}

#[derive(Debug, Default)]
struct Leaf {
    hash: u64,
    subjects: BTreeSet<Subject>,
}

impl Digest {
    pub(super) fn insert(&mut self, subject: &Subject, entry: &Entry) {
        self.toggle(subject, entry).subjects.insert(subject.clone());
    }

    pub(super) fn remove(&mut self, subject: &Subject, entry: &Entry) {
        let leaf = self.toggle(subject, entry);
        leaf.subjects.remove(subject);
        if leaf.subjects.is_empty() {
            self.leaves.remove(&leaf_of(subject));
        }
    }

    /// Adds an entry to the hashes, or takes it out again. Returns its leaf.
    fn toggle(&mut self, subject: &Subject, entry: &Entry) -> &mut Leaf {
        let section = Section::of(subject);
        let mut bytes = section.encode_entries([(subject, entry)]);
        bytes.push(section as u8);
        let hash = mix(stable_hash(&bytes));
        let number = leaf_of(subject);
        *self.branches.entry(number / FANOUT).or_default() ^= hash;
        let leaf = self.leaves.entry(number).or_default();
        leaf.hash ^= hash;
        leaf
    }

    pub(super) fn branch_hash(&self, branch: usize) -> u64 {
        self.branches.get(&branch).copied().unwrap_or(0)
    }

    pub(super) fn leaf_hash(&self, leaf: usize) -> u64 {
        self.leaves.get(&leaf).map_or(0, |leaf| leaf.hash)
    }

    pub(super) fn subjects_in(&self, leaf: usize) -> impl Iterator<Item = &Subject> {
        self.leaves.get(&leaf).into_iter().flat_map(|leaf| &leaf.subjects)
    }
}

fn leaf_of(subject: &Subject) -> usize {
    let hash = subject.queue().map_or(0, |queue| mix(stable_hash(queue.topic().as_bytes())));
    (hash % (FANOUT * FANOUT) as u64) as usize
}

/// The low bits of FNV depend only on the low bits of its input, so all are mixed once more.
const fn mix(hash: u64) -> u64 {
    (hash ^ (hash >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32)
}
