//! A replay as an entry of the cluster's settings.
//!
//! Retained messages may be on their way between nodes when a replay is requested, or on a node
//! that is down. So the request is recorded, and each chapter gets it from its next primary.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use super::{Aspect, ClusterSettings, Entry, Queue, Value};

/// Most replays of one channel that are in force for the same messages. A chapter that has missed
/// more than these gets the latest ones.
const REPLAYS_MAX: usize = 16;

/// Where a replay begins, and whose messages it covers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Replay {
    timestamp: i64,
    id: u64,
    drops: bool,
    writer: Option<NodeId>,
}

impl Replay {
    /// A replay of the messages of all nodes, from the wall time `timestamp` on. Of the messages
    /// with just that time, those below `id` are left out. With `drops`, unfinished messages from
    /// before that place are dropped.
    pub fn new(timestamp: i64, id: u64, drops: bool) -> Self {
        Self { timestamp: timestamp.max(0), id, drops, writer: None }
    }

    /// This replay for the messages of one node alone.
    #[must_use]
    pub const fn of_writer(self, writer: NodeId) -> Self {
        Self { writer: Some(writer), ..self }
    }

    /// The wall time at which it begins, in nanoseconds.
    pub const fn timestamp(self) -> i64 {
        self.timestamp
    }

    /// The lowest id of the messages with just that time which it covers.
    pub const fn id(self) -> u64 {
        self.id
    }

    /// Whether unfinished messages from before its beginning are dropped.
    pub const fn drops(self) -> bool {
        self.drops
    }

    /// Whether it covers the messages that `writer` has stored.
    pub fn covers(self, writer: NodeId) -> bool {
        self.writer.is_none_or(|only| only == writer)
    }

    /// The numbers are hexadecimal, so that a line with the longest names stays within its limit.
    pub(super) fn encode(self, requested_at: i64) -> String {
        let Self { timestamp, id, drops, writer } = self;
        let writer = writer.map_or("all".to_owned(), |writer| writer.to_string());
        let unfinished = if drops { "drop" } else { "keep" };
        format!("{requested_at:x},{timestamp:x},{id:x},{unfinished},{writer}")
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub(super) fn decode(text: &str) -> Option<(Aspect, Value)> {
        let [requested_at, timestamp, id, unfinished, writer] = *Vec::from_iter(text.split(','))
        else {
            return None;
        };
        let replay = Self {
            timestamp: i64::from_str_radix(timestamp, 16).ok()?,
            id: u64::from_str_radix(id, 16).ok()?,
            drops: match unfinished {
                "drop" => true,
                "keep" => false,
                _ => return None,
            },
            writer: match writer {
                "all" => None,
                _ => Some(NodeId(u64::from_str_radix(writer, 16).ok()?)),
            },
        };
        let requested_at = u64::from_str_radix(requested_at, 16).ok()?.cast_signed();
        Some((Aspect::Replay(requested_at), Value::Replay(replay)))
    }
}

impl ClusterSettings {
    /// The replays of a topic's channels that are in force, the oldest first. Each comes with its
    /// channel and the wall time of its request. Emptying or deleting a channel ends its replays.
    pub fn replays(&self, topic: &TopicName) -> Vec<(Queue, i64, Replay)> {
        let topic = Queue::new(topic.clone(), None);
        let mut requests = Vec::new();
        for (channel, aspect, entry) in self.within(&topic) {
            let (Aspect::Replay(requested_at), Value::Replay(replay)) = (aspect, entry.value())
            else {
                continue;
            };
            let emptied_at = self.get(&channel.subject(Aspect::Emptying)).map_or(0, Entry::at);
            if entry.at() > emptied_at.max(self.deleted_at(channel)) {
                requests.push((entry.at(), channel, requested_at, *replay));
            }
        }
        requests.sort_unstable();

        let mut counts = BTreeMap::new();
        let mut latest = Vec::new();
        for (_, channel, requested_at, replay) in requests.into_iter().rev() {
            let count = counts.entry((channel, replay.writer)).or_insert(0);
            *count += 1;
            if *count <= REPLAYS_MAX {
                latest.push((channel.clone(), requested_at, replay));
            }
        }
        latest.reverse();
        latest
    }
}

#[cfg(test)]
mod tests {
    use super::super::{decode_changes, encode_changes};
    use super::*;

    fn record(settings: &mut ClusterSettings, channel: &Queue, aspect: Aspect, value: Value) {
        let subject = channel.subject(aspect);
        let entry = settings.new_entry(&subject, value, NodeId(1), 1_800_000_000_000);
        assert!(settings.merge(&subject, &entry));
    }

    fn times(settings: &ClusterSettings, channel: &Queue) -> Vec<i64> {
        settings.replays(channel.topic()).iter().map(|(_, at, _)| *at).collect()
    }

    #[test]
    fn a_later_replay_does_not_replace_an_earlier_one_but_dropping_the_messages_does() {
        let channel = Queue::parse("t", Some("c")).unwrap();
        let replay = Value::Replay(Replay::new(0, 0, false));
        for (queue, ending) in [
            (channel.clone(), Aspect::Emptying),
            (channel.clone(), Aspect::Deletion),
            (channel.whole_topic(), Aspect::Deletion),
        ] {
            let mut settings = ClusterSettings::default();
            // The second request has reached a node whose clock is behind.
            record(&mut settings, &channel, Aspect::Replay(9), replay.clone());
            record(&mut settings, &channel, Aspect::Replay(2), replay.clone());
            assert_eq!(times(&settings, &channel), [9, 2]);

            record(&mut settings, &queue, ending, Value::DropsBefore(1));
            record(&mut settings, &channel, Aspect::Replay(5), replay.clone());
            assert_eq!(times(&settings, &channel), [5]);
            assert!(!settings.is_deleted(&channel), "a replay creates its channel");
        }
    }

    #[test]
    fn only_the_latest_replays_of_a_channel_stay_in_force() {
        let channel = Queue::parse("t", Some("c")).unwrap();
        let mut settings = ClusterSettings::default();
        for at in 0..100 {
            let replay = Value::Replay(Replay::new(0, 0, false));
            record(&mut settings, &channel, Aspect::Replay(at), replay);
        }
        assert_eq!(times(&settings, &channel), Vec::from_iter(84..100));
    }

    #[test]
    fn the_longest_replay_is_read_back_from_a_line_within_the_limit() {
        let channel = Queue::parse(&"t".repeat(64), Some(&"c".repeat(64))).unwrap();
        let longest = Replay::new(i64::MAX, u64::MAX, true).of_writer(NodeId(u64::MAX));
        for replay in [longest, Replay::new(-5, 0, false)] {
            let mut settings = ClusterSettings::default();
            record(&mut settings, &channel, Aspect::Replay(i64::MAX), Value::Replay(replay));
            let line = encode_changes(settings.iter());
            assert!(line.len() < 256, "{line}");
            let (subject, entry) = decode_changes(&line).remove(0).unwrap();
            assert_eq!(settings.get(&subject), Some(&entry));
        }
    }
}
