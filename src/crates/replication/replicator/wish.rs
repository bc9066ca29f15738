//! Numbers of copies that operators have set for topics. They replace those of the nodes' flags.

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::copy::Copy;
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::Word;

/// Most copies of a message. Each one costs a publisher a little more time.
pub const REPLICAS_MAX: u8 = 7;

/// Most topics with a wish. Each node remembers and passes on all of them.
pub const WISHES_MAX: usize = 10_000;

/// The number of copies that an operator has set for a topic. Every node follows the greater of two
/// wishes.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Wish {
    /// Time of the request in milliseconds since 1970, but always later than that of the wish
    /// before.
    pub at: u64,
    /// The node that got the request.
    pub node: NodeId,
    /// Number of nodes that should have each message; 0: as the flags say.
    pub replicas: u8,
}

impl Replicator {
    /// The last wish for a topic.
    pub fn wish(&self, topic: &str) -> Option<Wish> {
        self.wishes.get(topic).copied()
    }

    /// All wishes, by topic.
    pub fn wishes(&self) -> impl Iterator<Item = (&TopicName, &Wish)> {
        self.wishes.iter()
    }

    /// Takes a wish and passes it on, unless a greater one is known or there are too many.
    pub(super) fn take_wish(
        &mut self,
        now: Moment,
        topic: &TopicName,
        wish: Wish,
        from: Option<NodeId>,
    ) {
        let known = self.wishes.get(topic);
        let is_refused = match known {
            Some(known) => *known >= wish,
            None => self.wishes.len() >= WISHES_MAX,
        };
        if is_refused {
            return;
        }
        self.wishes.insert(topic.clone(), wish);
        let others = self.streams.keys().copied().filter(|&node| Some(node) != from);
        for node in Vec::from_iter(others) {
            self.send_wish(node, topic, wish);
        }
        self.outputs.push_back(Output::Wished { topic: topic.clone(), replicas: wish.replicas });
        // The number of existing copies changes too.
        let of_topic = self.copies.iter_mut().filter(|(chapter, _)| chapter.topic == *topic);
        of_topic.for_each(|(_, copy)| copy.hurry(now));
    }

    /// Sends all wishes to a node that may have been away.
    pub(super) fn tell_wishes(&mut self, to: NodeId) {
        let wishes = self.wishes.iter().map(|(topic, wish)| (topic.clone(), *wish));
        for (topic, wish) in Vec::from_iter(wishes) {
            self.send_wish(to, &topic, wish);
        }
    }

    fn send_wish(&mut self, to: NodeId, topic: &TopicName, wish: Wish) {
        let Wish { at, node, replicas } = wish;
        // Each frame names a chapter. Here only its topic counts.
        let chapter = Chapter { topic: topic.clone(), writer: node, epoch: 0, number: 0 };
        self.send(to, &chapter, Word::Wish { at, node, replicas });
    }

    /// Number of nodes that should have a chapter.
    pub(super) fn replicas_of(&self, chapter: &Chapter, copy: &Copy) -> usize {
        let wish = self.wishes.get(&chapter.topic).filter(|wish| wish.replicas > 0);
        usize::from(wish.map_or(copy.state.replicas, |wish| wish.replicas))
    }
}
