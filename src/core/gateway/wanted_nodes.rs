//! Decides to which other nodes a consumer at a node's own port gets legs.
//!
//! A library asks for the nodes of its topic once a minute, and gives a scarce RDY to one node at a
//! time. Legs bring it the messages that would wait meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use crate::UNLISTED_IDLE_MAX;

/// Most nodes of a topic whose consumers get legs to all of them. A worker has up to 90 legs then.
pub const SMALL_TOPIC_NODES: usize = 10;

/// For how long a library may not have found a node. That covers two polls, with go-nsq's jitter.
pub const LATE_TIME: Duration = Duration::from_secs(150);

/// The id of a node in its cluster.
pub type MemberId = u64;

/// Where the home of a topic is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Home {
    /// The topic needs none.
    None,
    /// At this node, or at none that it knows.
    HereOrUnknown,
    /// At another node.
    At(MemberId),
}

/// The other nodes that a connection wants. `lookup` is set if it is a lookup consumer.
pub fn wanted_nodes(home: Home, lookup: Option<&LookupConsumer>, now: Moment) -> Vec<MemberId> {
    match (home, lookup) {
        (Home::At(home), _) => vec![home],
        (Home::HereOrUnknown, _) | (Home::None, None) => Vec::new(),
        // Its library has moved its RDY to other connections, which need the legs more.
        (Home::None, Some(lookup)) if now >= lookup.ready_until => Vec::new(),
        (Home::None, Some(lookup)) if lookup.has_single_ready() && lookup.is_topic_small() => {
            lookup.others.keys().copied().collect()
        }
        (Home::None, Some(lookup)) => {
            let late = lookup.others.iter().filter(|(_, other)| now < other.late_until);
            late.map(|(&node, _)| node).collect()
        }
    }
}

/// The part of a client's `ready` that its legs may use, while its own subscription has
/// `unanswered` messages.
pub fn ready_of_legs(ready: u64, unanswered: u64) -> u64 {
    mutant!(LegsTakeWholeReady, return ready);
    ready.saturating_sub(unanswered)
}

/// Whether the leg of a lookup consumer creates a channel that its node lacks. `is_first`: the
/// consumer has had no leg to that node since it was listed.
///
/// So a leg undoes no deletion. A node that gets a topic creates its durable channels by itself.
pub fn leg_creates_channel(is_ephemeral: bool, is_first: bool) -> bool {
    is_ephemeral && is_first || mutant!(LegCreatesChannel)
}

#[derive(Clone, Copy, Debug)]
struct OtherNode {
    epoch: u64,
    /// Until then the library may have no connection to it.
    late_until: Moment,
}

/// A connection whose client has found its node through a lookup.
#[derive(Clone, Debug)]
pub struct LookupConsumer {
    others: BTreeMap<MemberId, OtherNode>,
    /// Its last RDY above 0.
    last_ready: u64,
    /// From then on it has had RDY 0 for too long to keep legs.
    ready_until: Moment,
}

impl LookupConsumer {
    /// `listed` is from its [note](crate::LookupNotes). `others` has the topic's other nodes, each
    /// with its epoch.
    pub fn new(listed: &[MemberId], others: &[(MemberId, u64)], now: Moment) -> Self {
        let found = others.iter().filter(|(node, _)| listed.is_empty() || listed.contains(node));
        let found = found.map(|&(node, epoch)| (node, OtherNode { epoch, late_until: now }));
        let mut consumer = Self { others: found.collect(), last_ready: 0, ready_until: now };
        consumer.note_nodes(others, now);
        consumer
    }

    /// Takes the topic's other nodes. One that is new, has restarted or has returned is late.
    pub fn note_nodes(&mut self, others: &[(MemberId, u64)], now: Moment) {
        mutant!(WantsNoLateNode, return);
        let late_until = if mutant!(KeepsLateNodes) { Moment::MAX } else { now + LATE_TIME };
        let others = others.iter().map(|&(node, epoch)| {
            let known = self.others.get(&node).filter(|known| known.epoch == epoch);
            (node, known.copied().unwrap_or(OtherNode { epoch, late_until }))
        });
        self.others = others.collect();
    }

    /// Takes the client's RDY.
    pub fn note_ready(&mut self, count: u64, now: Moment) {
        if count > 0 {
            self.last_ready = count;
            self.ready_until = Moment::MAX;
        } else {
            self.ready_until = self.ready_until.min(now + UNLISTED_IDLE_MAX);
        }
    }

    /// When [`wanted_nodes`] may change although nothing happens.
    pub fn next_due(&self, now: Moment) -> Moment {
        let times = self.others.values().map(|other| other.late_until).chain([self.ready_until]);
        times.filter(|time| *time > now).min().unwrap_or(Moment::MAX)
    }

    /// Whether its library may have fewer credits than nodes.
    pub fn has_single_ready(&self) -> bool {
        self.last_ready == 1 && !mutant!(IgnoresSingleReady)
    }

    /// Whether the topic has at most [`SMALL_TOPIC_NODES`], with this one.
    pub fn is_topic_small(&self) -> bool {
        self.others.len() < SMALL_TOPIC_NODES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [MemberId; 0] = [];

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    /// A consumer that has found the nodes 1 and 2.
    fn consumer(ready: u64) -> LookupConsumer {
        let mut consumer = LookupConsumer::new(&[0, 1, 2], &[(1, 1), (2, 1)], at(0));
        consumer.note_ready(ready, at(0));
        consumer
    }

    fn wanted(consumer: &LookupConsumer, seconds: u64) -> Vec<MemberId> {
        wanted_nodes(Home::None, Some(consumer), at(seconds))
    }

    #[test]
    fn a_home_is_all_that_any_consumer_wants() {
        for lookup in [None, Some(&consumer(1))] {
            assert_eq!(wanted_nodes(Home::At(2), lookup, at(0)), [2]);
            assert_eq!(wanted_nodes(Home::HereOrUnknown, lookup, at(0)), NONE);
        }
        assert_eq!(wanted_nodes(Home::None, None, at(0)), NONE);
    }

    #[test]
    fn a_node_that_is_new_or_has_restarted_or_returned_is_wanted_for_two_polls() {
        let mut consumer = consumer(50);
        assert_eq!((wanted(&consumer, 0), consumer.next_due(at(0))), (vec![], Moment::MAX));
        consumer.note_nodes(&[(1, 2), (3, 1)], at(10));
        consumer.note_nodes(&[(1, 2), (2, 1), (3, 1)], at(20));
        assert_eq!((wanted(&consumer, 159), consumer.next_due(at(159))), (vec![1, 2, 3], at(160)));
        assert_eq!(wanted(&consumer, 160), [2]);
        assert_eq!(wanted(&consumer, 170), NONE);
    }

    #[test]
    fn a_node_that_the_lookup_has_not_listed_is_late_from_the_start() {
        for (listed, expected) in [(&[0, 1][..], &[2][..]), (&[], &[])] {
            let mut consumer = LookupConsumer::new(listed, &[(1, 1), (2, 1)], at(0));
            consumer.note_ready(50, at(0));
            assert_eq!(wanted(&consumer, 0), expected);
        }
    }

    #[test]
    fn a_single_ready_wants_all_nodes_of_a_small_topic() {
        let mut consumer = consumer(1);
        assert_eq!(wanted(&consumer, 1_000), [1, 2]);
        for (others, expected) in [(9, 9), (10, 0)] {
            consumer.note_nodes(&Vec::from_iter((1..=others).map(|node| (node, 1))), at(0));
            assert_eq!(wanted(&consumer, 1_000).len(), expected);
        }
    }

    #[test]
    fn a_connection_that_stays_at_ready_0_gives_its_legs_up() {
        assert_eq!(wanted(&consumer(0), 0), NONE);
        let mut consumer = consumer(1);
        consumer.note_ready(0, at(10));
        consumer.note_ready(0, at(12));
        assert_eq!((wanted(&consumer, 14), consumer.next_due(at(14))), (vec![1, 2], at(15)));
        assert_eq!(wanted(&consumer, 15), NONE);
    }
}
