//! Which node a take or a new subscription asks first. Each node gets its turn, so that a backlog
//! at one node does not keep the messages of the others waiting.

use std::collections::HashMap;

use grapevine_protocol::{ChannelName, TopicName};
use parking_lot::Mutex;

/// Most channels that are remembered. Beyond that, all begin anew.
const CHANNELS_MAX: usize = 10_000;

/// The number of takes of each channel. With one number for all, a worker that alternates between
/// two channels would always begin each of them at the same one of two nodes.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<(TopicName, ChannelName), usize>>);

impl Turns {
    /// Rotates `nodes`, which are in the same order for each take, to the one whose turn it is.
    pub(crate) fn rotate<T>(&self, topic: &TopicName, channel: &ChannelName, nodes: &mut [T]) {
        if nodes.len() < 2 {
            return;
        }
        let mut turns = self.0.lock();
        if turns.len() >= CHANNELS_MAX {
            turns.clear();
        }
        // A random start keeps the gateways of a cluster from all beginning at the same node.
        let start = || usize::from(rand::random::<u16>());
        let turn = turns.entry((topic.clone(), channel.clone())).or_insert_with(start);
        *turn = turn.wrapping_add(1);
        nodes.rotate_left(*turn % nodes.len());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_node_comes_first_for_each_channel() {
        let turns = Turns::default();
        let topic = TopicName::new("t").unwrap();
        let mut firsts = BTreeSet::new();
        for channel in ["a", "b", "c"].repeat(3) {
            let mut nodes = [1, 2, 3];
            turns.rotate(&topic, &ChannelName::new(channel).unwrap(), &mut nodes);
            firsts.insert((channel, nodes[0]));
        }
        assert_eq!(firsts.len(), 9);
    }
}
