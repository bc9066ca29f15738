//! Delivering messages to a consumer, a whole batch under one lock.

use std::io;

use grapevine_storage::Disk;

use crate::channel::{Handling, PullSource};
use crate::{ConsumerId, DEAD_SUFFIX, DiskReads, Listener, Now, Topic, Wakes};

/// A message on its way to a consumer.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// Wall time of publication in nanoseconds.
    pub timestamp: i64,
    /// Number of deliveries, this one included.
    pub attempts: u16,
    /// Message id.
    pub id: u64,
    /// Body.
    pub body: &'a [u8],
}

/// Limits of one pull.
#[derive(Clone, Copy, Debug)]
pub struct PullLimits {
    /// The most messages to deliver.
    pub messages_max: u64,
    /// Body bytes after which the pull ends; the message that crosses it is still delivered.
    pub bytes_max: usize,
}

/// Who pulls, and how much.
#[derive(Debug)]
pub struct Pull<'a> {
    /// The channel.
    pub channel: &'a str,
    /// Its consumer.
    pub consumer: ConsumerId,
    /// The limits.
    pub limits: PullLimits,
    /// What the consumer's last pull has left to be read from the disk.
    pub reads: &'a mut DiskReads,
}

/// Result of a pull.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Pulled {
    /// Messages delivered.
    pub count: u64,
    /// Messages that must not wait in an output buffer, such as those delivered for the first time.
    pub fresh: u64,
    /// Whether the consumer has credit left and more messages are waiting. If so, pull again after
    /// this turn.
    pub has_more: bool,
    /// Whether the consumer can take another message.
    pub is_ready: bool,
    /// Whether the consumer must have one message at a time, because one may crash its worker.
    pub is_isolated: bool,
}

impl<D: Disk> Topic<D> {
    /// Passes the messages that `consumer` may have now to `deliver`.
    ///
    /// Unknown channels and consumers get nothing. A consumer with credit left calls
    /// [`park`](Self::park) once it has written its messages.
    ///
    /// # Errors
    ///
    /// When the log cannot be read. Earlier deliveries of this pull stay valid.
    pub fn pull(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        limits: PullLimits,
        now: Now,
        wakes: &mut Wakes,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<Pulled> {
        let reads = &mut { DiskReads::ALLOWED };
        self.pull_with(Pull { channel, consumer, limits, reads }, now, wakes, deliver)
    }

    /// The same, but new messages come only from memory. See [`DiskReads`].
    ///
    /// # Errors
    ///
    /// As [`pull`](Self::pull).
    pub fn pull_with(
        &mut self,
        Pull { channel, consumer, limits, reads }: Pull<'_>,
        now: Now,
        wakes: &mut Wakes,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<Pulled> {
        if !self.delivers(now) {
            // The gate wakes all consumers when it opens.
            return Ok(Pulled::default());
        }
        if self.limits.are_used() {
            self.drop_excess(now)?;
        }
        let handling = self.handling(now);
        if self.is_exiting {
            // Another topic may use the files already.
            return Ok(Pulled::default());
        }
        let Some(channel) = self.channels.get_mut(channel) else {
            return Ok(Pulled::default());
        };
        let source = PullSource {
            logs: &mut self.logs,
            handling,
            steps: &self.settings.clock_steps,
            key_check: self.keys.check(),
            reads,
        };
        let pulled = channel.pull(source, consumer, limits, now, wakes, deliver);
        self.next_due = self.next_due.min(channel.next_due());
        pulled
    }

    /// Puts `consumer` in the wait queue, so that the next message wakes it. Returns `false` if
    /// there already is a message to pull.
    ///
    /// Only a connection whose output is written may park. Otherwise a message could wait behind a
    /// client that does not read.
    pub fn park(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        now: Now,
        wakes: &mut Wakes,
    ) -> bool {
        let delivers = self.delivers(now);
        let Some(channel) = self.channels.get_mut(channel) else {
            return true;
        };
        channel.expire(now, wakes);
        !delivers || channel.park(consumer)
    }

    /// Requests a ready notification. Returns whether a message is waiting for this consumer. If
    /// not, a later one wakes it when its turn comes, whether or not it has credit.
    pub fn listen(&mut self, channel: &str, consumer: ConsumerId) -> bool {
        self.may_deliver()
            && self.channels.get_mut(channel).is_some_and(|channel| channel.listen(consumer))
    }

    /// The same for one of the many requests that a `consumer` stands for.
    pub fn listen_as(&mut self, channel: &str, consumer: ConsumerId, listener: &Listener) -> bool {
        self.may_deliver()
            && self.channels.get_mut(channel).is_some_and(|it| it.listen_as(consumer, listener))
    }

    /// Forgets such a request.
    pub fn stop_listening(&mut self, channel: &str, listener: ConsumerId) {
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.stop_listening(listener);
        }
    }

    /// Wakes others in place of `consumer`, whose client does not read. The connection pulls again,
    /// or leaves, once its output is written.
    pub fn unpark(&mut self, channel: &str, consumer: ConsumerId, wakes: &mut Wakes) {
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.unpark(consumer, wakes);
        }
    }

    #[inline] // for each pull
    pub(super) fn handling(&self, now: Now) -> Handling {
        Handling {
            keeps_bodies: self.name.is_ephemeral(),
            is_dead_topic: self.name.ends_with(DEAD_SUFFIX),
            withholds_expired: self.limits.are_used() && !self.may_drop(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use grapevine_protocol::{Moment, TopicName};
    use grapevine_storage::{Batch, CacheBudget, Log, LogOptions, MemoryDisk, Mode};

    use super::*;
    use crate::IdSource;
    use crate::edge_tests::{channel, consumer, settings};

    const BY: ConsumerId = ConsumerId(1);
    const NOW: Now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };

    fn topic_with_a_consumer(rdy: u64) -> Topic<MemoryDisk> {
        let options = LogOptions {
            mode: Mode::WriteThrough,
            segment_bytes_max: 1 << 20,
            cache: Arc::new(CacheBudget::new(1 << 20)),
        };
        let log = Log::open(MemoryDisk::default(), options).expect("a memory disk opens").0;
        let name = TopicName::new("t").expect("valid");
        let mut topic = Topic::new(name, log, settings(100));
        channel(&mut topic, "c");
        consumer(&mut topic, "c", BY, rdy);
        topic
    }

    fn publish(topic: &mut Topic<MemoryDisk>, ids: &IdSource, bodies: &[&str]) {
        let mut batch = Batch::new();
        for body in bodies {
            batch.push(body.as_bytes(), 0);
        }
        topic.publish(&mut batch, ids, NOW, &mut Wakes::default()).expect("the disk is fine");
    }

    fn pull(topic: &mut Topic<MemoryDisk>) -> Vec<(u64, u16, String)> {
        let limits = PullLimits { messages_max: 100, bytes_max: 1 << 20 };
        let mut got = Vec::new();
        let mut deliver = |message: Delivery<'_>| {
            let body = String::from_utf8_lossy(message.body).into_owned();
            got.push((message.id, message.attempts, body));
        };
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut deliver).expect("reads");
        got
    }

    #[test]
    fn a_message_requeued_again_and_again_does_not_keep_the_others_waiting() {
        let mut topic = topic_with_a_consumer(1);
        publish(&mut topic, &IdSource::new(1, 0), &["poison", "a", "b", "c"]);

        let mut good = Vec::new();
        for _ in 0..10 {
            for (id, _, body) in pull(&mut topic) {
                if body == "poison" {
                    topic
                        .requeue("c", BY, id, Duration::ZERO, NOW, &mut Wakes::default())
                        .expect("it is in flight");
                } else {
                    topic.finish("c", BY, id, NOW).expect("it is in flight");
                    good.push(body);
                }
            }
        }
        assert_eq!(good, ["a", "b", "c"], "one poisoned message and RDY 1");
    }

    #[test]
    fn a_consumer_gets_as_many_messages_as_it_has_credit_for() {
        let mut topic = topic_with_a_consumer(2);
        publish(&mut topic, &IdSource::new(1, 0), &["a", "b", "c"]);

        let first = pull(&mut topic);
        assert_eq!(first.len(), 2);
        assert_eq!(pull(&mut topic), [], "RDY is a level");
        topic.finish("c", BY, first[0].0, NOW).expect("it is in flight");
        assert_eq!(pull(&mut topic).len(), 1);
    }
}
