//! What an operator needs to judge a queue: what waits, since when, and what holds it up.

use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Disk, Log, Position, Record};

use crate::clock::{Now, Stamp};
use crate::in_flight::{PendingMessage, Turn};
use crate::key_queues::KeyQueues;
use crate::limits::Head;
use crate::topic::Topic;
use crate::topic::order::{Blocked, blocked};
use crate::{Channel, Rate};

/// A snapshot of one queue, which is a channel or the backlog of a topic.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Gauge {
    /// The channel, or `None` for the topic's backlog.
    pub channel: Option<ChannelName>,
    /// Messages that no consumer has, without deferred ones.
    pub waiting: u64,
    /// Messages with consumers.
    pub in_flight: u64,
    /// Messages whose delay is not over.
    pub deferred: u64,
    /// The waiting, in-flight and deferred messages that are in unreplicated logs.
    pub unreplicated: u64,
    /// Subscribed connections, without those that are forwarded to a home.
    pub consumers: u64,
    /// Those of them that are legs of lookup consumers.
    pub legs: u64,
    /// Messages received since the start of the process.
    pub received: u64,
    /// FINs since the start.
    pub finished: u64,
    /// Messages that became dead letters since the start.
    pub dead: u64,
    /// Those of them that operators have made.
    pub given_up: u64,
    /// Those of them that workers have rejected.
    pub rejected: u64,
    /// Messages that were dropped since the start, because the queue was full.
    pub overflowed: u64,
    /// Messages that were dropped since the start, because they were too old.
    pub expired: u64,
    /// Requeues and timeouts since the start.
    pub retries: u64,
    /// Whether one of the consumers [polls](crate::Signal::polls).
    pub is_polled: bool,
    /// When the first waiting message was published, by the present wall clock, in nanoseconds.
    pub oldest: Option<i64>,
    /// The same for a message that has been due since its publish, if such a one is next.
    pub oldest_undelayed: Option<i64>,
    /// The id and the attempts of an unfinished message that has been delivered many times.
    pub failing: Option<(u64, u16)>,
    /// Waiting messages that a channel with `in_order` has read and put into key queues.
    pub behind: u64,
    /// The messages that hold back the most others.
    pub blocked: Vec<Blocked>,
    /// Whether so many are held back that other keys wait too.
    pub reads_no_further: bool,
    /// Whether the queue's limit refuses the next message, or would still refuse the last refused
    /// publish.
    pub is_full: bool,
    /// Whether `max_rate` or `max_in_flight` is what keeps its messages waiting.
    pub is_throttled: bool,
    /// Waiting messages that are delivered alone, because one of them may crash its worker.
    pub suspects: u64,
    /// Its `max_rate`.
    pub max_rate: Option<Rate>,
    /// Whether it is paused.
    pub is_paused: bool,
}

impl<D: Disk> Topic<D> {
    /// Returns the gauge of the topic, followed by that of each channel. It reads one record for
    /// each queue whose first message has changed.
    pub fn gauges(&mut self, now: Now) -> Vec<Gauge> {
        let mut own = Gauge {
            received: self.message_count,
            overflowed: self.limits.dropped().overflow,
            expired: self.limits.dropped().expired,
            is_full: self.is_held_back()
                && self.limits.refuses(self.limits.rules(), self.backlog()),
            is_paused: self.is_paused,
            ..Gauge::default()
        };
        let steps = &self.settings.clock_steps;
        for id in self.logs.with_backlog() {
            let Some(log) = self.logs.get_mut(id) else { continue };
            own.waiting += log.backlog();
            own.unreplicated += if id.is_chapter() { 0 } else { log.backlog() };
            if own.oldest.is_none() {
                let first = first_at(&mut log.records, log.high_watermark, &mut log.oldest);
                own.oldest = first.map(|stamp| steps.published(stamp, now));
                let is_deferred = log.oldest.is_some_and(|head| head.is_deferred);
                own.oldest_undelayed = own.oldest.filter(|_| !is_deferred);
            }
        }
        for channel in self.channels.values_mut() {
            channel.note_throttling(now);
        }
        let channels = self.channels.iter_mut().map(|(name, channel)| Gauge {
            channel: Some(name.clone()),
            oldest: channel.first_waiting(&mut self.logs).map(|it| steps.published(it, now)),
            oldest_undelayed: first_undelayed(channel).map(|it| steps.published(it, now)),
            is_full: self.limits.refuses(channel.rules(), channel.limited()),
            blocked: blocked(channel, &mut self.logs, self.keys.extractor().map(Arc::as_ref)),
            reads_no_further: channel.reads_no_further(),
            is_throttled: channel.is_throttled(now),
            max_rate: channel.rules().max_rate,
            ..channel.gauge()
        });
        std::iter::once(own).chain(channels).collect()
    }
}

/// The oldest next message of a channel that was neither deferred, requeued nor replayed. It uses
/// the records that [`Channel::first_waiting`] has read.
fn first_undelayed(channel: &Channel) -> Option<Stamp> {
    let cursor = channel.cursors().first_unread().and_then(|id| channel.cursors().get(id));
    let cursor = cursor.filter(|it| it.depth() > 0 && !it.is_replay_next());
    let unread = cursor.and_then(|it| it.oldest).filter(|head| !head.is_deferred);
    let queued = channel.pending().key_queues().and_then(KeyQueues::oldest);
    let queued = queued.filter(|pending| pending.turn == Turn::Fresh);
    queued.map(PendingMessage::stamp).or(unread.map(|head| head.stamp))
}

/// The id and timestamp of the record at `position`. `known` caches them for as long as the queue
/// does not move. Deliveries report the errors of a log, so here an error only leaves the time
/// unknown.
pub(crate) fn first_at<D: Disk>(
    log: &mut Log<D>,
    position: Position,
    known: &mut Option<Head>,
) -> Option<Stamp> {
    if known.is_none_or(|head| head.seq != position.seq) {
        *known = None;
        let _ = log.read(position, u64::MAX, &mut |record: Record<'_>| {
            *known = Some(Head::new(position.seq, &record));
            ControlFlow::Break(())
        });
    }
    known.map(|head| head.stamp)
}

#[cfg(test)]
mod tests {

    use std::time::Duration;

    use grapevine_storage::{Batch, MemoryDisk};

    use super::*;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, later, policy_for_all, publish, topic_named,
    };
    use crate::{Delivery, IdSource, PullLimits, Rules, Wakes};

    fn pull(topic: &mut Topic<MemoryDisk>) -> u64 {
        let mut got = 0;
        let limits = PullLimits { messages_max: 1, bytes_max: 1 };
        let mut deliver = |message: Delivery<'_>| got = message.id;
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut deliver).expect("reads");
        got
    }

    #[test]
    fn the_oldest_message_is_in_the_topic_and_then_in_its_channel() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        publish(&mut topic, &IdSource::new(1, 0), &["a", "b"], 0);
        let seen = |topic: &mut Topic<MemoryDisk>| {
            let gauges = topic.gauges(later(NOW, MINUTE)).into_iter();
            Vec::from_iter(gauges.map(|it| (it.waiting, it.unreplicated, it.oldest)))
        };
        assert_eq!(seen(&mut topic), [(2, 2, Some(NOW.wall))]);
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 2);
        pull(&mut topic);
        assert_eq!(seen(&mut topic), [(0, 0, None), (1, 2, Some(NOW.wall))]);
        pull(&mut topic);
        assert_eq!(seen(&mut topic), [(0, 0, None), (0, 2, None)]);
    }

    #[test]
    fn a_message_that_fails_is_named_until_it_is_finished() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, 1);
        publish(&mut topic, &IdSource::new(1, 0), &["poison"], 0);
        for attempts in 1..=6 {
            let id = pull(&mut topic);
            topic
                .requeue("c", BY, id, Duration::ZERO, NOW, &mut Wakes::default())
                .expect("in flight");
            assert_eq!(topic.gauges(NOW)[1].failing, (attempts >= 5).then_some((id, attempts)));
        }
        let id = pull(&mut topic);
        topic.finish("c", BY, id, NOW).expect("in flight");
        let gauge = &topic.gauges(NOW)[1];
        assert_eq!((gauge.failing, gauge.finished), (None, 1));
    }

    #[test]
    fn a_queue_is_full_while_the_refused_batch_does_not_fit() {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        let rules = Rules { max_bytes: Some(500), ..Rules::default() };
        topic.set_policies(&policy_for_all(rules));
        let ids = IdSource::new(1, 0);
        publish(&mut topic, &ids, &[&"x".repeat(300)], 0);
        assert!(!topic.gauges(NOW)[0].is_full);
        let mut batch = Batch::new();
        batch.push(&[0; 300], 0);
        assert!(topic.publish(&mut batch, &ids, NOW, &mut Wakes::default()).is_err());
        assert!(topic.gauges(NOW)[0].is_full);
        topic.empty();
        assert!(!topic.gauges(NOW)[0].is_full);
    }
}
