//! The topics and channels to register with nsqlookupds, and the last changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use grapevine_protocol::{ChannelName, TopicName};

/// Maximum number of changes kept. A connection that is further behind starts over with the full
/// list, which is cheaper than keeping a burst of any length.
pub(super) const CHANGES_MAX: usize = 4_096;

/// One line of nsqlookupd's protocol; `Display` is the line, without its newline.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Change {
    /// The node has the topic, or the channel and its topic.
    Register(TopicName, Option<ChannelName>),
    /// The node no longer has the channel; without a channel, the topic and all its channels.
    Unregister(TopicName, Option<ChannelName>),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, topic, channel) = match self {
            Self::Register(topic, channel) => ("REGISTER", topic, channel),
            Self::Unregister(topic, channel) => ("UNREGISTER", topic, channel),
        };
        write!(f, "{verb} {}", topic.as_str())?;
        if let Some(channel) = channel {
            write!(f, " {}", channel.as_str())?;
        }
        Ok(())
    }
}

/// The node's topics and channels, and the last changes in their order.
///
/// This state machine has no I/O. Each connection reads [`all`](Self::all) once, then the changes
/// [`since`](Self::since) its position. So no connection delays another.
#[derive(Debug, Default)]
pub(crate) struct Registrations {
    topics: BTreeMap<TopicName, BTreeSet<ChannelName>>,
    changes: VecDeque<Change>,
    /// Number of changes ever made, which is the position after the last one.
    end: u64,
}

impl Registrations {
    /// Records a new topic.
    pub(crate) fn topic_created(&mut self, topic: &TopicName) {
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.clone(), BTreeSet::new());
            self.push(Change::Register(topic.clone(), None));
        }
    }

    /// Records the deletion of a topic with its channels.
    ///
    /// The order is nsqd's: the topic, then its channels. Source: `Topic.exit`, nsqd/topic.go
    /// (nsq 3103474b).
    pub(crate) fn topic_deleted(&mut self, topic: &TopicName) {
        let Some(channels) = self.topics.remove(topic) else { return };
        self.push(Change::Unregister(topic.clone(), None));
        for channel in channels {
            self.push(Change::Unregister(topic.clone(), Some(channel)));
        }
    }

    /// Records a new channel, and its topic.
    pub(crate) fn channel_created(&mut self, topic: &TopicName, channel: &ChannelName) {
        let is_new = self.topics.entry(topic.clone()).or_default().insert(channel.clone());
        if is_new {
            self.push(Change::Register(topic.clone(), Some(channel.clone())));
        }
    }

    /// Records the deletion of a channel.
    pub(crate) fn channel_deleted(&mut self, topic: &TopicName, channel: &str) {
        let Some(channels) = self.topics.get_mut(topic) else { return };
        let channel = channels.get(channel).cloned();
        if let Some(channel) = channel.filter(|channel| channels.remove(channel)) {
            self.push(Change::Unregister(topic.clone(), Some(channel)));
        }
    }

    /// All registrations for a new connection, and their position.
    ///
    /// As in nsqd, a topic with channels has no line of its own. Source: `connectCallback`,
    /// nsqd/lookup.go (nsq 3103474b).
    pub(super) fn all(&self) -> (Vec<Change>, u64) {
        let mut list = Vec::with_capacity(self.topics.len());
        for (topic, channels) in &self.topics {
            if channels.is_empty() {
                list.push(Change::Register(topic.clone(), None));
            }
            let channels = channels.iter().cloned();
            list.extend(channels.map(|channel| Change::Register(topic.clone(), Some(channel))));
        }
        (list, self.end)
    }

    /// At most `max` changes after `position`, oldest first; `None` if they are no longer known.
    pub(super) fn since(&self, position: u64, max: usize) -> Option<Vec<Change>> {
        let behind = usize::try_from(self.end.checked_sub(position)?).ok()?;
        let first = self.changes.len().checked_sub(behind)?;
        Some(self.changes.range(first..).take(max).cloned().collect())
    }

    fn push(&mut self, change: Change) {
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(change);
        self.end += 1;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    fn channel(name: &str) -> ChannelName {
        ChannelName::new(name).unwrap()
    }

    fn lines(changes: &[Change]) -> Vec<String> {
        changes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_new_connection_hears_of_channels_and_of_topics_without_any() {
        let mut registrations = Registrations::default();
        registrations.topic_created(&topic("t"));
        registrations.channel_created(&topic("t"), &channel("b"));
        registrations.channel_created(&topic("t"), &channel("a#ephemeral"));
        registrations.topic_created(&topic("alone"));
        let (all, position) = registrations.all();
        assert_eq!(
            lines(&all),
            ["REGISTER alone", "REGISTER t a#ephemeral", "REGISTER t b"],
            "one line each, in order of name"
        );
        assert_eq!(registrations.since(position, 9), Some(vec![]));
    }

    #[test]
    fn a_deleted_topic_is_named_before_its_channels() {
        let mut registrations = Registrations::default();
        registrations.channel_created(&topic("t"), &channel("a"));
        registrations.channel_created(&topic("t"), &channel("b"));
        let (_, position) = registrations.all();
        registrations.topic_deleted(&topic("t"));
        let changes = registrations.since(position, 9).unwrap();
        assert_eq!(lines(&changes), ["UNREGISTER t", "UNREGISTER t a", "UNREGISTER t b"]);
        assert_eq!(registrations.all().0, []);
    }

    #[test]
    fn what_changes_nothing_is_not_said() {
        let mut registrations = Registrations::default();
        registrations.topic_created(&topic("t"));
        registrations.topic_created(&topic("t"));
        registrations.channel_created(&topic("t"), &channel("c"));
        registrations.channel_created(&topic("t"), &channel("c"));
        registrations.channel_deleted(&topic("t"), "other");
        registrations.channel_deleted(&topic("none"), "c");
        registrations.topic_deleted(&topic("none"));
        assert_eq!(lines(&registrations.since(0, 9).unwrap()), ["REGISTER t", "REGISTER t c"]);
    }

    #[test]
    fn who_is_too_far_behind_has_to_start_over() {
        let mut registrations = Registrations::default();
        for number in 0..=CHANGES_MAX {
            registrations.topic_created(&topic(&number.to_string()));
        }
        assert_eq!(registrations.since(0, 1), None, "the first change is forgotten");
        assert_eq!(lines(&registrations.since(1, 1).unwrap()), ["REGISTER 1"]);
        assert_eq!(registrations.since(1, usize::MAX).unwrap().len(), CHANGES_MAX);
        assert_eq!(
            registrations.since(registrations.all().1 + 1, 1),
            None,
            "not a position of these"
        );
    }

    /// A registration table that applies changes as nsqlookupd does.
    #[derive(Default)]
    struct Table(BTreeSet<(String, Option<String>)>);

    impl Table {
        fn hear(&mut self, change: &Change) {
            let text = |channel: &Option<ChannelName>| channel.as_ref().map(|c| c.to_string());
            match change {
                Change::Register(topic, channel) => {
                    self.0.insert((topic.to_string(), None));
                    self.0.insert((topic.to_string(), text(channel)));
                }
                Change::Unregister(topic, None) => {
                    self.0.retain(|(name, _)| *name != **topic);
                }
                Change::Unregister(topic, channel) => {
                    self.0.remove(&(topic.to_string(), text(channel)));
                }
            }
        }
    }

    proptest! {
        #[test]
        fn whoever_hears_all_and_then_every_change_knows_what_there_is(
            steps in proptest::collection::vec((0_u8..5, 0_u8..3, 0_u8..3), 0..60),
            portion in 1_usize..5,
        ) {
            let mut registrations = Registrations::default();
            let mut table = Table::default();
            let mut position = None;
            for (what, t, c) in steps {
                let t = topic(&t.to_string());
                let c = channel(&c.to_string());
                match what {
                    0 => registrations.topic_created(&t),
                    1 => registrations.topic_deleted(&t),
                    2 => registrations.channel_created(&t, &c),
                    3 => registrations.channel_deleted(&t, &c),
                    _ => {
                        let (list, end) = registrations.all();
                        for change in list.iter() {
                            table.hear(change);
                        }
                        position.get_or_insert(end);
                    }
                }
                let Some(position) = &mut position else { continue };
                loop {
                    let changes = registrations.since(*position, portion).unwrap();
                    *position += changes.len() as u64;
                    for change in changes.iter() {
                        table.hear(change);
                    }
                    if changes.is_empty() {
                        break;
                    }
                }
                let mut other = Table::default();
                for change in registrations.all().0.iter() {
                    other.hear(change);
                }
                prop_assert_eq!(&table.0, &other.0);
            }
        }
    }
}
