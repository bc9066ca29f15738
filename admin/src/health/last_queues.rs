//! The queues in which a node has messages. Two other members keep this list, so that an operator
//! knows what to publish again if that node never returns.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Queue;

/// Most queues in a list. A node sends it each second while its backlog changes.
pub const LAST_QUEUES_MAX: usize = 100;

/// The fullest queues of a node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LastQueues {
    listed: Vec<LastQueue>,
    /// The number of further queues with messages.
    more: usize,
}

/// A channel, or a topic that holds messages back or has dead letters.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LastQueue {
    name: String,
    unfinished: u64,
    dead_letters: u64,
}

impl LastQueues {
    /// Lists those of the `queues` that have messages, the fullest first.
    pub fn of(queues: impl Iterator<Item = Queue>) -> Self {
        let listed = queues.map(|queue| LastQueue {
            name: queue.name(),
            unfinished: queue.waiting + queue.in_flight + queue.deferred,
            dead_letters: queue.dead,
        });
        let mut listed = Vec::from_iter(listed.filter(|it| it.unfinished + it.dead_letters > 0));
        // The letters of a channel come from another topic than the channel itself.
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        listed.dedup_by(|later, first| {
            let is_same = later.name == first.name;
            if is_same {
                first.unfinished += later.unfinished;
                first.dead_letters += later.dead_letters;
            }
            is_same
        });
        listed.sort_by_key(|it| Reverse(it.unfinished + it.dead_letters));
        let more = listed.len().saturating_sub(LAST_QUEUES_MAX);
        listed.truncate(LAST_QUEUES_MAX);
        Self { listed, more }
    }

    /// Whether no queue is known to have messages.
    pub const fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// The listed queues.
    pub fn listed(&self) -> &[LastQueue] {
        &self.listed
    }

    /// The number of further queues with messages.
    pub const fn more(&self) -> usize {
        self.more
    }
}

impl LastQueue {
    /// `topic/channel`, or the topic alone.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its topic.
    pub fn topic(&self) -> &str {
        self.name.split_once('/').map_or(&self.name, |(topic, _)| topic)
    }

    /// Its unfinished messages, and its dead letters.
    pub const fn counts(&self) -> [u64; 2] {
        [self.unfinished, self.dead_letters]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_queues_are_listed_with_their_letters_and_the_others_are_counted() {
        let queue = |number: u64| Queue {
            topic: format!("t{number}"),
            channel: "c".to_owned(),
            waiting: number,
            ..Queue::default()
        };
        let letters = Queue { waiting: 0, dead: 500, ..queue(1) };
        let last = LastQueues::of((0..=130).map(queue).chain([letters]));
        let first = Vec::from_iter(last.listed().iter().take(2).map(|it| (it.name(), it.counts())));
        assert_eq!(first, [("t1/c", [1, 500]), ("t130/c", [130, 0])]);
        assert_eq!((last.listed().len(), last.more()), (LAST_QUEUES_MAX, 30));
    }
}
