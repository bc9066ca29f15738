//! Follows each message as its publisher and its consumers see it.
//!
//! The ledgers know what brokers are allowed to do. This only counts what they did, so it works for
//! any mix of policies and settings. Times are in ns of the run.

mod incidents;
mod sums;

use std::collections::{BTreeMap, BTreeSet};

use rustc_hash::FxHashMap;

const NS_PER_S: u64 = 1_000_000_000;

/// A message that a publisher wants to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewMessage {
    pub(crate) number: u64,
    pub(crate) topic: u32,
    /// Messages of a topic with the same key must stay in the order in which they were added.
    pub(crate) key: Option<u64>,
    /// Number of real messages that it stands for.
    pub(crate) weight: f64,
}

/// A message on its way to a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) number: u64,
    pub(crate) channel: u32,
    /// Whether the channel has `in_order`.
    pub(crate) is_ordered: bool,
    /// Whether the consumer will do its work, and not requeue the message or let it time out.
    pub(crate) will_finish: bool,
    /// When the consumers of the channel began to take messages. No wait counts before that.
    pub(crate) consumers_since: u64,
}

/// Where an unfinished message is at the end of a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Place {
    /// In the queue of a channel.
    Channel(u32),
    /// In a topic that holds it back.
    Topic,
    /// In a file. A policy may have dropped it all the same.
    Disk,
}

/// What has become of a message. Of its channels, the last in this order counts.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Fate {
    Finished,
    Unfinished,
    Dropped,
    Lost,
}

/// A message in one channel.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    is_owed: bool,
    is_delivered: bool,
    /// Whether a consumer has done its work, even if no node has accepted its FIN.
    is_processed: bool,
    is_finished: bool,
}

#[derive(Debug)]
struct Message {
    new: NewMessage,
    added_at: u64,
    sent_at: Option<u64>,
    acknowledged_at: Option<u64>,
    refused_at: Option<u64>,
    /// The node of its last attempt, and that of its first error.
    node: Option<usize>,
    refused_by: Option<usize>,
    /// The time and the node of the last fault that has met it in a process or on a disk.
    last_hit: Option<(u64, usize)>,
    /// When the last of its channels finished it.
    finished_at: u64,
    /// Whether it must reach consumers. A repeat that `once` has discarded need not.
    is_stored: bool,
    /// Whether a fault has taken it from a queue and left it on no disk.
    is_destroyed: bool,
    /// Whether a seek may have put it back into a queue after a policy had dropped it.
    is_replayed: bool,
    /// Whether a rule has found it lost.
    is_known_lost: bool,
    is_under_replicated: bool,
    duplicated_at: Option<u64>,
    out_of_order_at: Option<u64>,
    publisher_wait: u64,
    /// Its longest wait for a consumer, and when that began.
    wait: u64,
    waits_since: u64,
    channels: BTreeMap<u32, Progress>,
    places: Vec<Place>,
}

impl Message {
    /// The channels that should have finished it and have not. `None` stands for the first channel
    /// of a topic that had none.
    fn missing_channels(&self) -> Vec<Option<u32>> {
        if self.acknowledged_at.is_none() || !self.is_stored {
            return Vec::new();
        }
        if self.channels.values().any(|it| it.is_owed || it.is_finished) {
            let missing = self.channels.iter().filter(|(_, it)| it.is_owed && !it.is_finished);
            return missing.map(|(channel, _)| Some(*channel)).collect();
        }
        vec![None]
    }

    fn is_queued_for(&self, channel: Option<u32>) -> bool {
        self.places.iter().any(|place| match *place {
            Place::Channel(of) => channel.is_none_or(|channel| channel == of),
            Place::Topic => true,
            Place::Disk => false,
        })
    }
}

/// Converts ns to seconds, in whole ms.
pub(crate) fn seconds(nanos: u64) -> f64 {
    nanos.div_ceil(NS_PER_S / 1_000) as f64 / 1e3
}

/// All messages of a run.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    messages: Vec<Message>,
    /// The index of each number. Only for look-ups.
    indexes: FxHashMap<u64, usize>,
    /// The index of the latest message that was delivered, by topic, key and channel.
    latest: BTreeMap<(u32, u64, u32), usize>,
    /// Number of messages that policies have dropped, by topic and channel.
    dropped: BTreeMap<(u32, Option<u32>), u64>,
    /// When processes have ended.
    ends: Vec<u64>,
    /// Messages that were in the queues of such a process, until the disks are searched for them.
    at_risk: BTreeSet<u64>,
}

impl Observer {
    fn message(&mut self, number: u64) -> Option<&mut Message> {
        self.messages.get_mut(*self.indexes.get(&number)?)
    }

    /// Notes a message that a publisher wants to send.
    pub(crate) fn add(&mut self, new: NewMessage, now: u64) {
        self.indexes.insert(new.number, self.messages.len());
        self.messages.push(Message {
            new,
            added_at: now,
            sent_at: None,
            acknowledged_at: None,
            refused_at: None,
            node: None,
            refused_by: None,
            last_hit: None,
            finished_at: now,
            is_stored: false,
            is_destroyed: false,
            is_replayed: false,
            is_known_lost: false,
            is_under_replicated: false,
            duplicated_at: None,
            out_of_order_at: None,
            publisher_wait: 0,
            wait: 0,
            waits_since: now,
            channels: BTreeMap::new(),
            places: Vec::new(),
        });
    }

    /// Notes that a publisher sends the message `first` again, under another number.
    pub(crate) fn add_again(&mut self, number: u64, first: u64) {
        if let Some(&index) = self.indexes.get(&first) {
            self.indexes.insert(number, index);
        }
    }

    /// Notes an attempt to publish a message.
    pub(crate) fn sent(&mut self, number: u64, now: u64) {
        if let Some(message) = self.message(number) {
            message.sent_at.get_or_insert(now);
        }
    }

    /// Notes the node of that attempt.
    pub(crate) fn sent_to(&mut self, number: u64, node: Option<usize>) {
        if let Some(message) = self.message(number) {
            message.node = node;
        }
    }

    pub(crate) fn node_of(&self, number: u64) -> Option<usize> {
        self.messages[*self.indexes.get(&number)?].node
    }

    /// Notes messages that a fault meets at a node.
    pub(crate) fn hit(&mut self, numbers: impl IntoIterator<Item = u64>, node: usize, now: u64) {
        for number in numbers {
            if let Some(message) = self.message(number) {
                message.last_hit = Some((now, node));
            }
        }
    }

    /// Notes messages that a node has stored for these channels.
    pub(crate) fn stored(&mut self, numbers: &[u64], channels: &[u32]) {
        for &number in numbers {
            let Some(message) = self.message(number) else { continue };
            message.is_stored = true;
            for &channel in channels {
                message.channels.entry(channel).or_default().is_owed = true;
            }
        }
    }

    /// Notes that a publisher has got `OK`.
    pub(crate) fn acknowledged(&mut self, number: u64, now: u64) {
        if let Some(message) = self.unacknowledged(number, now) {
            message.acknowledged_at = Some(now);
        }
    }

    pub(crate) fn is_acknowledged(&self, number: u64) -> bool {
        self.indexes.get(&number).is_some_and(|it| self.messages[*it].acknowledged_at.is_some())
    }

    /// Notes that a publisher has got an error.
    pub(crate) fn refused(&mut self, number: u64, now: u64) {
        if let Some(message) = self.unacknowledged(number, now) {
            message.refused_at.get_or_insert(now);
            message.refused_by = message.refused_by.or(message.node);
        }
    }

    /// The message, if its publisher has waited for it until `now`.
    fn unacknowledged(&mut self, number: u64, now: u64) -> Option<&mut Message> {
        let message = self.message(number).filter(|it| it.acknowledged_at.is_none())?;
        message.publisher_wait = now - message.sent_at.unwrap_or(now);
        Some(message)
    }

    /// Notes messages that are about to be acknowledged with too few replicas.
    pub(crate) fn under_replicated(&mut self, numbers: &[u64]) {
        for &number in numbers {
            if let Some(message) = self.message(number) {
                message.is_under_replicated = true;
            }
        }
    }

    /// Notes that a consumer gets a message.
    pub(crate) fn delivered(&mut self, received: Received, now: u64) {
        let Some(&index) = self.indexes.get(&received.number) else { return };
        let message = &mut self.messages[index];
        let progress = message.channels.entry(received.channel).or_default();
        if progress.is_processed {
            message.duplicated_at.get_or_insert(now);
        }
        progress.is_processed |= received.will_finish;
        if std::mem::replace(&mut progress.is_delivered, true) {
            return;
        }
        let since = message.acknowledged_at.unwrap_or(now).max(received.consumers_since);
        message.wait = message.wait.max(now.saturating_sub(since));
        message.waits_since = since;
        if let Some(key) = message.new.key.filter(|_| received.is_ordered) {
            let latest = self.latest.entry((message.new.topic, key, received.channel)).or_default();
            if index < *latest {
                message.out_of_order_at.get_or_insert(now);
            }
            *latest = index.max(*latest);
        }
    }

    /// Notes that a node has accepted a FIN, or has made the message a dead letter.
    pub(crate) fn finished(&mut self, number: u64, channel: u32, now: u64) {
        let Some(message) = self.message(number) else { return };
        let progress = message.channels.entry(channel).or_default();
        if !std::mem::replace(&mut progress.is_finished, true) {
            message.finished_at = now;
        }
    }

    /// Notes that policies have dropped so many messages of a channel, or of the topic itself.
    pub(crate) fn dropped(&mut self, topic: u32, channel: Option<u32>, count: u64) {
        *self.dropped.entry((topic, channel)).or_default() += count;
    }

    /// Notes a seek in a channel of `topic`, back to the messages that were stored at `from`.
    pub(crate) fn replayed(&mut self, topic: u32, from: u64) {
        for message in self.messages.iter_mut().filter(|it| it.new.topic == topic) {
            message.is_replayed |= message.acknowledged_at.is_none_or(|at| at >= from);
        }
    }

    /// Notes that a process has ended. Messages that are lost leave the backlog at such a moment.
    pub(crate) fn process_ended(&mut self, now: u64) {
        self.ends.push(now);
    }

    /// Notes the messages that a process has in one of its queues when it ends.
    pub(crate) fn add_at_risk(&mut self, numbers: BTreeSet<u64>, place: Place) {
        for number in numbers {
            // A replay has messages that the channel has finished, or that a policy has dropped.
            // Their end is no loss. Only the count of drops tells the dropped ones from the others.
            let is_replayed = match (place, self.message(number)) {
                (Place::Channel(channel), Some(message)) => {
                    message.is_replayed || !message.missing_channels().contains(&Some(channel))
                }
                _ => false,
            };
            if !is_replayed {
                self.at_risk.insert(number);
            }
        }
    }

    /// Finds out which of them are destroyed, so that no drop by a policy can explain their
    /// absence. `on_disks` returns all messages in all files.
    pub(crate) fn find_destroyed(&mut self, on_disks: impl FnOnce() -> BTreeSet<u64>) {
        if self.at_risk.is_empty() {
            return;
        }
        for &number in std::mem::take(&mut self.at_risk).difference(&on_disks()) {
            if let Some(message) = self.message(number) {
                message.is_destroyed = true;
            }
        }
    }

    /// Counts those messages as finished that operators have deleted from a channel.
    pub(crate) fn excuse(&mut self, is_deleted: impl Fn(u64, Option<u32>) -> bool) {
        for message in &mut self.messages {
            for channel in message.missing_channels() {
                if is_deleted(message.new.number, channel) {
                    message.channels.entry(channel.unwrap_or(0)).or_default().is_finished = true;
                }
            }
        }
    }

    /// Counts these messages as lost, whatever else could explain their absence.
    pub(crate) fn note_lost(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            if let Some(message) = self.message(number) {
                message.is_known_lost = true;
            }
        }
    }

    /// The acknowledged messages of a topic that a channel has not finished, oldest first.
    pub(crate) fn missing(&self, topic: u32, channel: u32) -> Vec<u64> {
        let of_topic = self.messages.iter().filter(|it| it.new.topic == topic);
        let missing = of_topic.filter(|it| it.missing_channels().contains(&Some(channel)));
        missing.map(|it| it.new.number).collect()
    }

    /// Whether any acknowledged message is unfinished.
    pub(crate) fn misses_any(&self) -> bool {
        self.messages.iter().any(|message| !message.missing_channels().is_empty())
    }

    /// Notes where messages are at the end of the run.
    pub(crate) fn found(&mut self, numbers: impl IntoIterator<Item = u64>, place: Place) {
        for number in numbers {
            if let Some(message) = self.message(number).filter(|it| !it.places.contains(&place)) {
                message.places.push(place);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Figures;

    /// An observer of so many acknowledged messages of one key, each for two channels.
    fn acknowledged(count: u64, weight: f64) -> Observer {
        let mut observer = Observer::default();
        for number in 0..count {
            observer.add(NewMessage { number, topic: 0, key: Some(7), weight }, 0);
            observer.sent(number, 0);
            observer.stored(&[number], &[0, 1]);
            observer.acknowledged(number, NS_PER_S);
        }
        observer
    }

    fn deliver(observer: &mut Observer, number: u64, channel: u32, will_finish: bool) {
        let is_ordered = channel == 0;
        let received = Received { number, channel, is_ordered, will_finish, consumers_since: 0 };
        observer.delivered(received, 3 * NS_PER_S);
    }

    fn figures(observer: &mut Observer) -> Figures {
        observer.results(vec!["orders".to_owned()], 10 * NS_PER_S).total
    }

    #[test]
    fn a_message_is_lost_if_any_channel_lacks_it_and_nothing_explains_that() {
        let mut observer = acknowledged(5, 100.0);
        for number in 0..5 {
            observer.finished(number, 0, 0);
        }
        observer.finished(4, 1, 0);
        observer.dropped(0, Some(1), 1);
        observer.dropped(0, Some(0), 9);
        observer.found([2], Place::Channel(1));
        observer.found([3], Place::Channel(0));
        let Figures { acknowledged, lost, dropped, unfinished, .. } = figures(&mut observer);
        assert_eq!([acknowledged, lost, dropped, unfinished], [500, 200, 100, 100]);
    }

    #[test]
    fn a_drop_of_a_topic_explains_the_message_for_all_its_channels() {
        let mut observer = acknowledged(3, 1.0);
        observer.dropped(0, None, 2);
        let Figures { lost, dropped, .. } = figures(&mut observer);
        assert_eq!([lost, dropped], [1, 2]);
    }

    #[test]
    fn a_replay_that_a_crash_ends_does_not_turn_a_drop_into_a_loss() {
        let mut observer = acknowledged(1, 1.0);
        observer.finished(0, 0, NS_PER_S);
        observer.dropped(0, Some(1), 1);
        observer.add_at_risk([0].into(), Place::Channel(0));
        observer.find_destroyed(BTreeSet::new);
        let Figures { lost, dropped, .. } = figures(&mut observer);
        assert_eq!([lost, dropped], [0, 1]);
    }

    #[test]
    fn a_dropped_message_is_not_lost_when_a_crash_ends_its_replay() {
        for (from, expected) in [(0, [1, 1]), (2 * NS_PER_S, [2, 0])] {
            let mut observer = acknowledged(2, 1.0);
            observer.dropped(0, None, 1);
            observer.replayed(0, from);
            observer.add_at_risk([0, 1].into(), Place::Channel(0));
            observer.find_destroyed(BTreeSet::new);
            let Figures { lost, dropped, .. } = figures(&mut observer);
            assert_eq!([lost, dropped], expected, "from {from}");
        }
    }

    #[test]
    fn a_message_that_a_rule_finds_lost_is_not_counted_as_dropped() {
        let mut observer = acknowledged(2, 1.0);
        observer.dropped(0, None, 4);
        observer.note_lost([1]);
        let Figures { lost, dropped, .. } = figures(&mut observer);
        assert_eq!([lost, dropped], [1, 1]);
    }

    #[test]
    fn a_part_of_a_lost_message_counts_as_one() {
        assert_eq!(figures(&mut acknowledged(1, 0.01)).lost, 1);
        assert_eq!(figures(&mut acknowledged(30, 0.1)).lost, 3);
    }

    #[test]
    fn a_requeue_makes_no_duplicate_and_only_ordered_channels_count_for_order() {
        let mut observer = acknowledged(3, 1.0);
        for (number, will_finish) in [(0, false), (0, true), (2, true), (1, true), (2, true)] {
            deliver(&mut observer, number, 0, will_finish);
        }
        for number in [2, 1, 0] {
            deliver(&mut observer, number, 1, true);
        }
        let figures = figures(&mut observer);
        assert_eq!([figures.delivered_twice, figures.out_of_order], [1, 1]);
        assert_eq!([figures.publisher_wait_s, figures.message_wait_s], [1.0, 2.0]);
    }

    #[test]
    fn a_publisher_waits_from_its_first_attempt_and_an_error_is_no_loss() {
        let mut observer = Observer::default();
        observer.add(NewMessage { number: 1, topic: 0, key: None, weight: 1.0 }, 0);
        observer.sent(1, NS_PER_S);
        observer.stored(&[1], &[0]);
        observer.refused(1, 2 * NS_PER_S);
        let Figures { refused, lost, .. } = figures(&mut observer);
        assert_eq!([refused, lost], [1, 0]);
        observer.add_again(2, 1);
        observer.sent(2, 3 * NS_PER_S);
        observer.acknowledged(2, 5 * NS_PER_S);
        let figures = figures(&mut observer);
        assert_eq!((figures.refused, figures.acknowledged, figures.publisher_wait_s), (1, 1, 4.0));
    }
}
