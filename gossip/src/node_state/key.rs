//! The parts of a node state (keys, values, writes), and the deltas and snapshots that nodes
//! exchange.

use std::sync::Arc;

use grapevine_protocol::{is_ephemeral, is_valid_name};

use crate::codec::{Decode, Encode};
use crate::envelope::KEYS_MAX;
use crate::producer::ProducerRecord;

/// A topic or channel name; empty where a key has none.
pub type Name = Arc<str>;

/// Which producer of an owner a key belongs to.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Decode, Encode)]
pub struct ProducerId(pub u32);

impl ProducerId {
    /// The owner's own nsqd.
    pub const NSQD: Self = Self(0);
    /// No producer at all: names from the lookup API, and those of nsqds that are gone.
    pub const NAMES: Self = Self(u32::MAX);

    /// Whether it is an nsqd that has registered by nsqlookupd's TCP protocol.
    pub fn is_registered_nsqd(self) -> bool {
        self != Self::NSQD && self != Self::NAMES
    }
}

/// The key of an entry. Keys are ordered by topic, so that everything about a topic is one range.
///
/// Most keys are *registrations*: a producer has this topic, or this channel. A name that the
/// lookup API has made is a registration without a producer ([`ProducerId::NAMES`]).
///
/// An empty topic is the producer's own record; an empty channel is the topic itself.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Decode, Encode)]
pub struct Key {
    /// Topic name, or empty.
    pub topic: Name,
    /// The producer that is registered.
    pub producer: ProducerId,
    /// Channel name, or empty.
    pub channel: Name,
}

impl Key {
    /// A registration of `topic`, or of `channel` in it if that is not empty.
    pub fn new(producer: ProducerId, topic: &str, channel: &str) -> Self {
        Self { topic: Name::from(topic), producer, channel: Name::from(channel) }
    }

    /// The producer's own record.
    pub fn record(producer: ProducerId) -> Self {
        Self::new(producer, "", "")
    }

    pub(super) fn place(&self) -> Place<'_> {
        (&self.topic, self.producer, &self.channel)
    }

    /// Whether it is the registration of a topic.
    pub(super) fn is_topic(&self) -> bool {
        !self.topic.is_empty() && self.channel.is_empty()
    }

    /// Whether it names a topic or channel that outlives its clients.
    pub(crate) fn is_durable(&self) -> bool {
        !self.topic.is_empty() && !is_ephemeral(&self.topic) && !is_ephemeral(&self.channel)
    }

    pub(crate) fn is_valid(&self) -> bool {
        if self.topic.is_empty() {
            return self.channel.is_empty() && self.producer != ProducerId::NAMES;
        }
        is_valid_name(self.topic.as_bytes())
            && (self.channel.is_empty() || is_valid_name(self.channel.as_bytes()))
    }
}

/// A place in the order of keys: topic, producer and channel.
///
/// A search by these parts creates no key, which would cost more than the search.
pub(super) type Place<'a> = (&'a str, ProducerId, &'a str);

/// The value of a live key.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub enum Value {
    /// The record of a producer.
    Producer(Arc<ProducerRecord>),
    /// A topic or channel is registered.
    ///
    /// For a topic, the time is a *tombstone*: it hides the producer from this topic's `/lookup`
    /// for a while. Only the owner ends it. For a channel, it is the time at which a subscription
    /// has created the channel.
    Registered {
        /// Wall clock, in nanoseconds since 1970.
        tombstoned_at_ns: Option<i64>,
    },
}

impl Value {
    /// A plain registration.
    pub const REGISTERED: Self = Self::Registered { tombstoned_at_ns: None };

    /// The time of a registration, if it has one.
    pub(crate) const fn time(&self) -> Option<i64> {
        match self {
            Self::Registered { tombstoned_at_ns } => *tombstoned_at_ns,
            Self::Producer(_) => None,
        }
    }
}

/// A key's last write.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry {
    /// Version of that write.
    pub ver: u64,
    /// `None`: deleted.
    pub value: Option<Value>,
}

/// One write, as nodes exchange it.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct Op {
    /// Version of the write.
    pub ver: u64,
    /// The key.
    pub key: Key,
    /// Its new value; `None`: deleted.
    pub value: Option<Value>,
}

impl Op {
    /// Upper bound of its encoded size in bytes.
    pub(crate) fn size(&self) -> usize {
        size(&self.key, self.value.as_ref())
    }

    pub(super) fn is_valid(&self) -> bool {
        self.key.is_valid()
            && match &self.value {
                None => true,
                Some(Value::Producer(record)) => {
                    self.key.topic.is_empty()
                        && record.producer.is_bounded()
                        && record.keys.len() <= KEYS_MAX + 1
                }
                Some(Value::Registered { .. }) => !self.key.topic.is_empty(),
            }
    }
}

/// The writes of an owner with versions in `(from, to]`, overwritten ones left out. A delta is
/// applied only to a remote state that has all earlier writes.
#[derive(Clone, Debug, Eq, PartialEq, Decode, Encode)]
pub struct Delta {
    /// Epoch of the owner.
    pub epoch: u64,
    /// Version that the receiver must have.
    pub from: u64,
    /// Version that the receiver has afterwards.
    pub to: u64,
    /// The owner's floor as far as the sender knows it.
    pub floor: u64,
    /// The writes, by rising version.
    pub ops: Vec<Op>,
}

/// A whole node state, for a remote state that is too far behind for deltas.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Snapshot {
    /// Epoch of the owner.
    pub epoch: u64,
    /// Version of the sender's copy.
    pub ver: u64,
    /// Highest version whose deletion has been forgotten.
    pub floor: u64,
    /// Every key the sender's copy holds, by rising version.
    pub ops: Vec<Op>,
}

/// The result of applying a delta or a snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Applied {
    /// Nothing new.
    Stale,
    /// Cannot be applied: ask for everything after `have`.
    Gap {
        /// Version to ask from.
        have: u64,
    },
    /// Breaks the format's rules; nothing was applied.
    Invalid,
    /// Applied; these keys may have changed.
    Changed(Vec<Key>),
}

/// The [`size`] of a channel's registration with the longest names.
pub(super) const REGISTRATION_BYTES_MAX: usize = 16 + 64 + 64 + 12;

/// Upper bound of the encoded size of a write, in bytes.
pub(super) fn size(key: &Key, value: Option<&Value>) -> usize {
    key_size(key) + value_size(value)
}

/// The key's share of [`size`].
fn key_size(key: &Key) -> usize {
    16 + key.topic.len() + key.channel.len()
}

/// The value's share of [`size`].
fn value_size(value: Option<&Value>) -> usize {
    match value {
        None => 1,
        Some(Value::Registered { .. }) => 12,
        Some(Value::Producer(record)) => {
            let texts: usize = record.producer.texts().iter().map(|text| text.len()).sum();
            32 + texts + record.keys.len()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_in_the_order_of_keys() {
        let mut all = Vec::new();
        for topic in ["", "a", "ab", "b"] {
            for producer in [ProducerId::NSQD, ProducerId(1), ProducerId::NAMES] {
                all.extend(["", "a", "b"].map(|channel| (topic, producer, channel)));
            }
        }
        let key = |&(topic, producer, channel): &(_, _, _)| Key::new(producer, topic, channel);
        for one in &all {
            for other in &all {
                assert_eq!(one.cmp(&key(other).place()), key(one).cmp(&key(other)));
            }
        }
    }
}
