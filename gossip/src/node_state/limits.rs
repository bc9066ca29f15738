//! How much a node state may hold.
//!
//! Three kinds of keys have a limit each, so that none can crowd out another.

use std::ops::{Add, Sub};

use super::key::{self, Key, ProducerId, Value};

const MIB: usize = 1024 * 1024;

/// Most keys of one node state, deletions included.
pub const NODE_STATE_KEYS_MAX: usize = 1 << 20;

/// Most bytes of one node state as it travels whole: the largest snapshot.
pub const NODE_STATE_BYTES_MAX: usize = 56 * MIB;

/// Most topics of a node's own nsqd. The names without a producer have the same limit.
pub const NODE_STATE_TOPICS_MAX: usize = 65_535;

/// Most topics and channels that nsqds may register at one node, counted once for each nsqd. A
/// thousand nsqds with 100 topics of two channels need 300,000, and one more for each nsqd.
pub const REGISTRATIONS_MAX: usize = 400_000;

/// The kinds of keys that have a limit of their own.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Quota {
    /// The topics and channels of the node's own nsqd.
    Own,
    /// Names without a producer.
    Names,
    /// The nsqds that have registered at the node, with their topics and channels.
    Registered,
}

impl Quota {
    /// The quota that the keys of `producer` count against.
    pub const fn of(producer: ProducerId) -> Self {
        match producer {
            ProducerId::NSQD => Self::Own,
            ProducerId::NAMES => Self::Names,
            _ => Self::Registered,
        }
    }

    /// The limit of its live keys.
    pub(super) const fn limit(self) -> Totals {
        match self {
            Self::Own | Self::Names => Totals::new(1 << 19, NODE_STATE_TOPICS_MAX, 15 * MIB / 2),
            // 300,000 registrations fit even if all names have 64 characters.
            Self::Registered => Totals::new(REGISTRATIONS_MAX, REGISTRATIONS_MAX, 40 * MIB),
        }
    }
}

/// An amount of keys. Every node state has four of these, so the fields are small.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    keys: u32,
    topics: u32,
    /// An upper bound of the size in a snapshot.
    bytes: u32,
}

impl Totals {
    /// What a node takes of another one.
    pub(super) const SNAPSHOT: Self =
        Self::new(NODE_STATE_KEYS_MAX, NODE_STATE_KEYS_MAX, NODE_STATE_BYTES_MAX);

    /// The owner adds keys up to this size. The rest is for changes that need no new key.
    pub(super) const STATE: Self =
        Self::new(NODE_STATE_KEYS_MAX, NODE_STATE_KEYS_MAX, NODE_STATE_BYTES_MAX - MIB);

    const fn new(keys: usize, topics: usize, bytes: usize) -> Self {
        Self { keys: keys as u32, topics: topics as u32, bytes: bytes as u32 }
    }

    /// The amount of one write.
    pub(super) fn of(key: &Key, value: Option<&Value>) -> Self {
        Self::new(1, usize::from(key.is_topic()), key::size(key, value))
    }

    /// What `count` registrations need at most.
    pub(super) const fn of_registrations(count: usize) -> Self {
        Self::new(count, count, count * key::REGISTRATION_BYTES_MAX)
    }

    pub(super) const fn is_within(self, limit: Self) -> bool {
        self.keys <= limit.keys && self.topics <= limit.topics && self.bytes <= limit.bytes
    }
}

impl Add for Totals {
    type Output = Self;

    /// Saturates, because the writes may come from the network.
    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys.saturating_add(other.keys),
            topics: self.topics.saturating_add(other.topics),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

impl Sub for Totals {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            topics: self.topics - other.topics,
            bytes: self.bytes - other.bytes,
        }
    }
}
