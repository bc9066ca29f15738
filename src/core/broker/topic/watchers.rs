//! Ephemeral channels that read the backlog of a topic without consuming it: the channel of
//! `nsq_tail`, and any ephemeral channel of a dead-letter topic.
//!
//! In NSQ the first channel takes the backlog, so a look at a new topic would destroy it. Here the
//! topic holds its messages back until it has another channel, and meanwhile these channels read
//! ahead of `high_watermark`.
//!
//! The saved state is therefore that of a topic without a channel.

use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{Disk, LogId};

use crate::DEAD_SUFFIX;
use crate::clock::Now;
use crate::topic::{Topic, Wakes};

impl<D: Disk> Topic<D> {
    /// The channels that take messages out of the topic, in the order of their names.
    pub fn consuming_channels(&self) -> impl Iterator<Item = &ChannelName> {
        self.channels.keys().filter(|channel| !only_watches(&self.name, channel))
    }

    /// Whether the topic holds its messages back until a channel that consumes them is created.
    pub fn waits_for_channel(&self) -> bool {
        self.consuming_channels().next().is_none()
    }

    /// Lets ephemeral channels read the backlog of a log without releasing it.
    pub(crate) fn show_backlog(&mut self, id: LogId, now: Now, wakes: &mut Wakes) {
        if self.is_paused {
            return;
        }
        let Some(log) = self.logs.get_mut(id) else { return };
        let high_watermark = log.high_watermark;
        let end = log.records.end();
        for (name, channel) in &mut self.channels {
            debug_assert!(name.is_ephemeral(), "a durable channel gets the backlog released");
            if !log.admit(id, name, channel, high_watermark) {
                continue;
            }
            let from =
                channel.cursors().get(id).map_or(high_watermark, |it| it.end.max(high_watermark));
            if from >= end {
                continue;
            }
            // `mem_queue_size` does not apply, since the topic keeps these messages anyway.
            let count = end.seq - from.seq;
            let first_deferred = log.deferred.partition_point(|it| it.pending.position < from);
            channel.receive(id, from, end, count, &log.deferred[first_deferred..], now);
            channel.wake_for(count, wakes);
            self.next_due = self.next_due.min(channel.next_due());
        }
    }
}

/// Whether a channel reads the backlog of its topic without consuming it.
#[inline] // for each publish
pub fn only_watches(topic: &TopicName, channel: &ChannelName) -> bool {
    // An ephemeral topic keeps nothing for a later channel.
    if !channel.is_ephemeral() || topic.is_ephemeral() {
        return false;
    }
    topic.ends_with(DEAD_SUFFIX) || is_tail(channel)
}

/// Whether a channel has a name that `nsq_tail` makes up: `tail`, six digits and `#ephemeral`.
///
/// Source: apps/nsq_tail/nsq_tail.go (nsq 3103474b).
fn is_tail(channel: &str) -> bool {
    mutant!(TailConsumesBacklog, return false);
    let number = channel.strip_prefix("tail").and_then(|rest| rest.strip_suffix("#ephemeral"));
    number.is_some_and(|it| it.len() == 6 && it.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::IdSource;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, free, later, publish, recover, topic_named,
    };

    const TAIL: &str = "tail#ephemeral";
    const NOTHING: [&str; 0] = [];

    /// A dead-letter topic with the letters a, b and c, and a consumer of an ephemeral channel.
    fn watched(disk: &MemoryDisk, ids: &IdSource) -> Topic<MemoryDisk> {
        let mut topic = topic_named("t.c.dead", disk, 2);
        publish(&mut topic, ids, &["a", "b", "c"], 0);
        channel(&mut topic, TAIL);
        consumer(&mut topic, TAIL, BY, 10);
        topic
    }

    fn letters(topic: &mut Topic<MemoryDisk>) -> Vec<String> {
        let (letters, _) = topic.read_backlog(None, usize::MAX).expect("reads");
        letters.into_iter().map(|it| String::from_utf8(it.body.into()).expect("text")).collect()
    }

    #[test]
    fn an_ephemeral_channel_reads_dead_letters_and_leaves_them() {
        let disk = MemoryDisk::default();
        let ids = IdSource::new(1, 0);
        let mut topic = watched(&disk, &ids);
        assert_eq!(drain(&mut topic, TAIL, NOW), ["a", "b", "c"]);
        publish(&mut topic, &ids, &["d"], 0);
        assert_eq!(drain(&mut topic, TAIL, NOW), ["d"]);

        topic.give_up_last();
        let checkpoint = topic.checkpoint(NOW, true);
        assert_eq!(free(&mut topic, &checkpoint, true), 0);
        topic.unsubscribe(TAIL, BY, NOW, &mut Wakes::default());
        assert_eq!(letters(&mut topic), ["a", "b", "c", "d"]);
        assert_eq!(letters(&mut recover(&disk, None, &checkpoint)), ["a", "b", "c", "d"]);
    }

    #[test]
    fn a_durable_channel_gets_all_letters_and_the_ephemeral_one_none_twice() {
        let ids = IdSource::new(1, 0);
        let mut topic = watched(&MemoryDisk::default(), &ids);
        publish(&mut topic, &ids, &["late"], later(NOW, MINUTE).wall);
        assert_eq!(drain(&mut topic, TAIL, NOW), ["a", "b", "c"]);
        topic.set_paused(true, NOW, &mut Wakes::default());
        publish(&mut topic, &ids, &["d"], 0);
        assert_eq!(drain(&mut topic, TAIL, NOW), NOTHING);
        channel(&mut topic, "audit");
        consumer(&mut topic, "audit", BY, 10);
        topic.set_paused(false, NOW, &mut Wakes::default());
        assert_eq!(drain(&mut topic, "audit", NOW), ["a", "b", "c", "d"]);
        assert_eq!(drain(&mut topic, TAIL, NOW), ["d"]);
        for name in ["audit", TAIL] {
            assert_eq!(drain(&mut topic, name, later(NOW, 2 * MINUTE)), ["late"], "{name}");
        }

        topic.delete_channel("audit");
        publish(&mut topic, &ids, &["e"], 0);
        assert_eq!(drain(&mut topic, TAIL, NOW), ["e"]);
        assert_eq!(letters(&mut topic), ["e"]);
    }

    #[test]
    fn letters_can_be_dropped_while_an_ephemeral_channel_reads_them() {
        for has_read in [false, true] {
            let ids = IdSource::new(1, 0);
            let mut topic = watched(&MemoryDisk::default(), &ids);
            if has_read {
                drain(&mut topic, TAIL, NOW);
            }
            let (_, end) = topic.read_backlog(None, 2).expect("reads");
            assert!(topic.drop_backlog_before(end));
            publish(&mut topic, &ids, &["d"], 0);
            let expected: &[&str] = if has_read { &["d"] } else { &["c", "d"] };
            assert_eq!(topic.channels[TAIL].depth(), expected.len() as u64);
            assert_eq!(drain(&mut topic, TAIL, NOW), expected);
            assert_eq!(letters(&mut topic), ["c", "d"]);
        }
    }

    #[test]
    fn nsq_tail_leaves_the_backlog_to_the_first_consumer() {
        let tail = "tail012345#ephemeral";
        let ids = IdSource::new(1, 0);
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        publish(&mut topic, &ids, &["a"], 0);
        channel(&mut topic, tail);
        consumer(&mut topic, tail, BY, 10);
        publish(&mut topic, &ids, &["b"], 0);
        assert_eq!(drain(&mut topic, tail, NOW), ["a", "b"]);
        topic.unsubscribe(tail, BY, NOW, &mut Wakes::default());

        channel(&mut topic, "billing");
        consumer(&mut topic, "billing", BY, 10);
        assert_eq!(drain(&mut topic, "billing", NOW), ["a", "b"]);
    }

    #[test]
    fn any_other_channel_takes_the_backlog_and_so_does_nsq_tail_on_an_ephemeral_topic() {
        for (topic, name) in [
            ("t", TAIL),
            ("t", "tail012345"),
            ("t", "tail01234#ephemeral"),
            ("t", "tailoring1#ephemeral"),
            ("t#ephemeral", "tail012345#ephemeral"),
        ] {
            let mut topic = topic_named(topic, &MemoryDisk::default(), 100);
            publish(&mut topic, &IdSource::new(1, 0), &["a"], 0);
            channel(&mut topic, name);
            assert_eq!(topic.depth(), 0, "{name}");
        }
    }
}
