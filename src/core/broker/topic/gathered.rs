//! A backlog that comes together at a topic's home may exceed a limit, and nothing is dropped for
//! that.
//!
//! While such a queue has messages from chapters that another process wrote, its limit is the size
//! that it has. A publish then replaces the oldest messages, and the limit shrinks as consumers
//! take some. This needs no state, so it holds after a restart, and when a topic releases its
//! backlog to a channel. The rule is the same at a node that only passes chapters on to the home.

use grapevine_storage::{Batch, Disk, LogId};

use super::gauge::first_at;
use crate::chapters::Chapters;
use crate::limits::Waiting;
use crate::policy_change::drops_more;
use crate::topic_log::{TopicLog, TopicLogs};
use crate::{Channel, Policies, Topic};

/// Whether a channel is above its limit, and has unfinished messages that this process did not
/// store, or may be about to get some.
pub(super) fn has_gathered<D: Disk>(
    channel: &Channel,
    logs: &TopicLogs<D>,
    chapters: &Chapters,
) -> bool {
    if !channel.limited().overflows(channel.rules()) {
        return false;
    }
    let mut unfinished = channel.cursors().iter().filter(|(log_id, cursor)| {
        cursor.has_unread() || channel.pending().places().floor(*log_id).is_some()
    });
    !chapters.all_inactive().is_empty()
        || unfinished.any(|(log_id, _)| logs.get(log_id).is_some_and(is_gathered))
}

fn is_gathered<D: Disk>(log: &TopicLog<D>) -> bool {
    log.chapter.as_ref().is_some_and(|chapter| !chapter.is_of_this_process)
}

/// What a batch adds to the size of a channel, where deferred messages do not wait.
pub(super) fn size_in_channel(batch: Option<&Batch>) -> Waiting {
    let messages = batch.into_iter().flat_map(Batch::messages);
    let waiting = messages.filter(|message| message.deliver_at == 0);
    waiting.map(|message| Waiting::of(1, message.bytes)).fold(Waiting::default(), Waiting::and)
}

impl<D: Disk> Topic<D> {
    /// As [`has_gathered`], for the topic's own backlog.
    pub(super) fn has_gathered_backlog(&self) -> bool {
        self.backlog().overflows(self.limits.rules())
            && (!self.chapters.all_inactive().is_empty()
                || self.logs.iter().any(|(_, log)| log.backlog() > 0 && is_gathered(log)))
    }

    /// The log with the oldest message of the backlog, and the id above which another log has an
    /// older one.
    pub(super) fn oldest_backlog(&mut self) -> Option<(LogId, u64)> {
        let mut firsts = Vec::new();
        for (id, log) in self.logs.iter_mut().filter(|(_, log)| log.backlog() > 0) {
            let first = first_at(&mut log.records, log.high_watermark, &mut log.oldest);
            firsts.push((first.map_or(0, |stamp| stamp.id), id));
        }
        firsts.sort_unstable();
        Some((firsts.first()?.1, firsts.get(1).map_or(u64::MAX, |(message, _)| *message)))
    }

    /// Lets a limit that `new` lowers apply to gathered messages too: the operator was warned that
    /// it drops. A topic has no chapters yet when it gets its first policies at a start.
    pub(super) fn note_lower_limits(&mut self, new: &Policies) {
        let is_lower = |old, channel| drops_more(old, &new.rules(&self.name, channel));
        let is_lowered = self.logs.chapter_count() > 0
            && (is_lower(self.limits.rules(), None)
                || self.channels.iter().any(|(name, it)| is_lower(it.rules(), Some(name))));
        if is_lowered {
            self.limits.set_lowered(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use grapevine_storage::{ChapterName, MemoryDisk, Ranges, Reader};

    use super::*;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, later, open, policy_for_all, publish_at,
        topic_named,
    };
    use crate::{IdSource, KnownChapter, Overflow, Rules, Scope, Searched, Wakes};

    fn by_count() -> Rules {
        let overflow = Some(Overflow::DropOldest);
        Rules { max_messages: Some(4), overflow, once: Some(MINUTE), ..Rules::default() }
    }

    fn by_bytes() -> Rules {
        Rules { max_messages: None, max_bytes: Some(4 * 42), ..by_count() }
    }

    fn set_rules(topic: &mut Topic<MemoryDisk>, rules: Rules) {
        topic.set_policies(&policy_for_all(rules));
    }

    /// Publishes each number as many seconds after `NOW`, so that ids of all logs sort by it.
    fn publish(topic: &mut Topic<MemoryDisk>, numbers: &[u32]) {
        for &number in numbers {
            let at = later(NOW, MINUTE / 60 * number);
            publish_at(topic, &IdSource::new(1, 0), &[&number.to_string()], at);
        }
    }

    /// Adds a chapter of another node, for the channel `c` if the topic has it.
    fn gather(topic: &mut Topic<MemoryDisk>, numbers: &[u32]) {
        let disk = MemoryDisk::default();
        publish(&mut topic_named("t", &disk, 100), numbers);
        let has_channel = !topic.channels.is_empty();
        let listed = has_channel.then(|| (Reader::decode("c").expect("valid"), Ranges::new()));
        let channels = BTreeMap::from_iter(listed);
        let known = KnownChapter { channels, began_as_backlog: !has_channel, ..Default::default() };
        let name = ChapterName { number: numbers[0], ..ChapterName::default() };
        let searched = Searched::new(open(&disk), None, &known, NOW).expect("reads");
        topic.add_chapter(name, searched, known, NOW, &mut Wakes::default()).expect("is new");
        topic.drop_excess(NOW).expect("reads");
    }

    /// A topic with nine messages from three nodes.
    fn home(rules: Rules, has_channel: bool) -> Topic<MemoryDisk> {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        set_rules(&mut topic, rules);
        if has_channel {
            channel(&mut topic, "c");
        }
        publish(&mut topic, &[12, 15, 18]);
        gather(&mut topic, &[10, 13, 16]);
        gather(&mut topic, &[11, 14, 17]);
        topic
    }

    fn take_all(topic: &mut Topic<MemoryDisk>) -> Vec<u32> {
        if topic.channels.is_empty() {
            channel(topic, "c");
        }
        consumer(topic, "c", BY, 100);
        let bodies = drain(topic, "c", NOW);
        let mut numbers = Vec::from_iter(bodies.iter().map(|it| it.parse::<u32>().unwrap()));
        numbers.sort_unstable();
        numbers
    }

    #[test]
    fn gathering_drops_nothing_and_a_publish_replaces_the_oldest() {
        for rules in [by_count(), by_bytes()] {
            for has_channel in [true, false] {
                assert_eq!(take_all(&mut home(rules, has_channel)), Vec::from_iter(10..19));
                let mut topic = home(rules, has_channel);
                publish(&mut topic, &[19, 20, 21, 22]);
                assert_eq!(take_all(&mut topic), Vec::from_iter(14..23), "{rules:?} {has_channel}");
            }
        }
    }

    #[test]
    fn the_limit_returns_when_the_gathered_messages_are_gone() {
        let mut topic = home(by_count(), true);
        publish(&mut topic, &Vec::from_iter(19..40));
        assert_eq!(take_all(&mut topic), Vec::from_iter(36..40));
    }

    #[test]
    fn a_lower_limit_applies_at_once_and_another_change_drops_nothing() {
        let mut topic = home(by_count(), true);
        set_rules(&mut topic, Rules { max_messages: Some(5), ..by_count() });
        topic.drop_excess(NOW).expect("reads");
        assert_eq!(topic.gauges(NOW)[1].waiting, 9);
        set_rules(&mut topic, by_count());
        topic.drop_excess(NOW).expect("reads");
        gather(&mut topic, &[30, 31]);
        assert_eq!(take_all(&mut topic).len(), 6);
    }

    #[test]
    fn gathered_messages_expire_and_a_topic_without_a_home_keeps_its_limit() {
        let mut topic = home(Rules { message_ttl: Some(MINUTE), ..by_count() }, true);
        topic.drop_excess(later(NOW, MINUTE + MINUTE / 4)).expect("reads");
        assert_eq!(take_all(&mut topic), Vec::from_iter(15..19));
        let mut topic = home(Rules { scope: Some(Scope::Node), ..by_count() }, true);
        assert_eq!(take_all(&mut topic).len(), 4);
    }

    #[test]
    fn a_start_drops_nothing_before_its_chapters_are_back() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        channel(&mut topic, "c");
        publish(&mut topic, &Vec::from_iter(10..19));
        topic.adopt_chapter(ChapterName::default(), Default::default());
        set_rules(&mut topic, by_count());
        assert_eq!(take_all(&mut topic), Vec::from_iter(10..19));
    }
}
