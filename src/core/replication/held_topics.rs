//! The topics with homes of which a node has something. Only their homes pause when it returns.
//!
//! They are named in the first frame of a stream, because a home must pause before it hears
//! anything else from a node that may have been its rival. The list is that frame's payload
//! `More`.
//!
//! A topic is named by a hash of four bytes. A collision costs a pause, and nothing else.

use std::collections::BTreeSet;

use grapevine_protocol::TopicName;

use crate::frame::{PIECE_BYTES_MAX, Payload};

const HASH_BYTES: usize = 4;

/// Most topics in the list. A node with more counts as having all.
const TOPICS_MAX: usize = PIECE_BYTES_MAX / HASH_BYTES;

/// The topics of which a node may have something.
#[derive(Debug)]
pub(crate) struct HeldTopics {
    /// `None`: all topics.
    hashes: Option<BTreeSet<[u8; HASH_BYTES]>>,
}

impl HeldTopics {
    pub(crate) fn of<'a>(topics: impl Iterator<Item = &'a TopicName>) -> Self {
        let hashes = BTreeSet::from_iter(topics.map(hash));
        Self { hashes: (hashes.len() <= TOPICS_MAX).then_some(hashes) }
    }

    /// Reads the payload of a first frame. A node that sends no list may have any topic.
    pub(crate) fn of_greeting(payload: &Payload<'_>) -> Self {
        let Payload::More { bytes } = payload else { return Self { hashes: None } };
        let (hashes, rest) = bytes.as_chunks();
        Self { hashes: rest.is_empty().then(|| hashes.iter().copied().collect()) }
    }

    /// The bytes of the list, unless it is too long.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        Some(self.hashes.as_ref()?.iter().flatten().copied().collect())
    }

    pub(crate) fn may_have(&self, topic: &TopicName) -> bool {
        self.hashes.as_ref().is_none_or(|hashes| hashes.contains(&hash(topic)))
    }
}

fn hash(topic: &TopicName) -> [u8; HASH_BYTES] {
    crc32c::crc32c(topic.as_bytes()).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(number: usize) -> TopicName {
        TopicName::new(format!("t{number}")).unwrap()
    }

    fn received(count: usize) -> HeldTopics {
        let topics = Vec::from_iter((0..count).map(topic));
        match HeldTopics::of(topics.iter()).encode() {
            Some(bytes) => HeldTopics::of_greeting(&Payload::More { bytes: &bytes }),
            None => HeldTopics::of_greeting(&Payload::NoReplica),
        }
    }

    #[test]
    fn a_node_has_the_topics_of_its_list_and_all_if_that_is_too_long() {
        for count in [0, 1, TOPICS_MAX] {
            let held = received(count);
            assert!((0..count).all(|number| held.may_have(&topic(number))));
            assert!(!held.may_have(&topic(count)));
        }
        assert!(received(2 * TOPICS_MAX).may_have(&topic(usize::MAX)));
    }
}
