//! Handing messages to a consumer: one batch, one lock.

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use grapevine_storage::{Disk, Log, PartId, Record};

use crate::clock::Now;
use crate::consumer::Consumer;
use crate::in_flight::{Held, InFlightEntry};
use crate::line::Standing;
use crate::part::Parts;
use crate::reading::Reading;
use crate::topic::{Topic, Wakes};
use crate::{Channel, ConsumerId, Locality};

/// What a message that is set aside counts in a pull, in bytes.
const SET_ASIDE_BYTES: usize = 1024;

/// Time after which a message tries again whose id another one has in flight.
const TWIN_DELAY: Duration = Duration::from_secs(1);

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
    /// Messages.
    pub messages_max: u64,
    /// Body bytes after which the pull ends; the message that crosses it is still delivered.
    pub bytes_max: usize,
}

/// Result of a pull.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Pulled {
    /// Messages delivered.
    pub count: u64,
    /// Messages delivered for the first time.
    pub fresh: u64,
    /// Whether the consumer has room and more is waiting: pull again after this turn.
    pub has_more: bool,
    /// Whether the consumer can take another message.
    pub is_ready: bool,
}

/// A consumer being filled: what a delivery needs besides the record itself.
struct Filling<'a> {
    consumer: &'a mut Consumer,
    now: Now,
    left: u64,
    bytes_left: usize,
    count: u64,
    fresh: u64,
    keeps_bodies: bool,
    /// Whether two messages may have one id: they come from two nodes, or from a move.
    has_twins: bool,
}

impl<D: Disk> Topic<D> {
    /// Passes the messages that `consumer` may have now to `deliver`.
    ///
    /// Unknown channels and consumers get nothing. A consumer with room left calls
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
        if self.bounds.is_used {
            self.drop_excess(now)?;
        }
        let keeps_bodies = self.name.is_ephemeral();
        if self.is_exiting {
            // Another topic may use the files already.
            return Ok(Pulled::default());
        }
        let Some(channel) = self.channels.get_mut(channel) else {
            return Ok(Pulled::default());
        };
        channel.expire(now, wakes);
        let Some(mut taker) = channel.consumers.remove(&consumer) else {
            return Ok(Pulled::default());
        };
        taker.is_stuck = false;
        let was_woken = matches!(channel.line.leave(&mut taker), Standing::Woken { .. });
        let share = channel.line.share(channel.waiting(), taker.rank, was_woken);
        let room = if channel.is_paused { 0 } else { taker.room() };
        let mut filling = Filling {
            now,
            left: room.min(share).min(limits.messages_max),
            bytes_left: limits.bytes_max,
            count: 0,
            fresh: 0,
            keeps_bodies,
            has_twins: self.parts.has_others(),
            consumer: &mut taker,
        };
        let result = filling.fill(channel, &mut self.parts, deliver);
        let (count, fresh) = (filling.count, filling.fresh);
        let is_ready = !channel.is_paused && taker.room() > 0;
        let rank = taker.rank;
        taker.ticket.take_if(|_| count > 0);
        channel.consumers.insert(consumer, taker);
        self.next_due = self.next_due.min(channel.next_due);
        result?;
        let left = channel.waiting();
        if left > 0 && !channel.line.has_woken() {
            channel.wake_for(left, wakes);
        }
        let has_more = is_ready && channel.line.share(left, rank, false) > 0;
        if channel.held.ready_len() == 0 {
            channel.line.restore_ranks(&mut channel.consumers);
        }
        Ok(Pulled { count, fresh, has_more, is_ready })
    }

    /// Has the next message wake `consumer`. Returns `false` if there is one to pull already.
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
        let Some(channel) = self.channels.get_mut(channel) else {
            return true;
        };
        channel.expire(now, wakes);
        let Some(Consumer { rank, standing, .. }) = channel.consumers.get(&consumer) else {
            return channel.waiting() == 0;
        };
        let was_woken = matches!(standing, Standing::Woken { .. });
        if channel.line.share(channel.waiting(), *rank, was_woken) > 0 {
            return false;
        }
        channel.wait(consumer);
        true
    }

    /// Wakes others in place of `consumer`, whose client does not read. The connection pulls again,
    /// or leaves, once its output is written.
    pub fn unpark(&mut self, channel: &str, consumer: ConsumerId, wakes: &mut Wakes) {
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.unwait(consumer, wakes);
        }
    }
}

impl Channel {
    fn count_locality(&mut self, locality: Locality) {
        match locality {
            Locality::Zone => self.zone_local_count += 1,
            Locality::Region => self.region_local_count += 1,
            Locality::Global => self.global_count += 1,
        }
    }

    /// Whether a message with this id is in flight.
    pub(crate) fn is_in_flight(&self, id: u64) -> bool {
        mutant!(K06, return false);
        self.held.in_flight().get(id).is_some()
    }

    /// Rule K6: an id is in flight once, since answers name a message by its id alone.
    #[cold]
    fn defer_twin(&mut self, held: Held, now: Now) {
        self.defer(held, now.after(TWIN_DELAY));
    }

    /// Whether a message is still held, although another node delivers it or has finished it.
    pub(crate) fn is_elsewhere(&self, held: &Held) -> bool {
        held.part.has_copies()
            && self.readings.get(held.part).is_none_or(|it| it.elsewhere.contains(held.cursor.seq))
    }

    /// Registers a delivery; the message is now in flight.
    fn start(&mut self, mut held: Held, consumer: &mut Consumer, now: Now) -> u16 {
        held.attempts = held.attempts.wrapping_add(1);
        let attempts = held.attempts;
        let deadline = now.mono + consumer.msg_timeout;
        consumer.delivered(held.id, deadline);
        self.deadlines.note(consumer, deadline);
        self.next_due = self.next_due.min(deadline);
        self.held.add_in_flight(InFlightEntry {
            held,
            consumer: consumer.id,
            delivered_at: now.mono,
            deadline,
        });
        attempts
    }
}

impl Filling<'_> {
    /// Shares the room between ready and new messages. Pulls take turns at which come first: a
    /// message that is requeued again and again must not block the others.
    fn fill<D: Disk>(
        &mut self,
        channel: &mut Channel,
        parts: &mut Parts<D>,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<()> {
        channel.is_turn_of_new = !channel.is_turn_of_new;
        let all = self.left;
        if channel.held.ready_len() > 0 {
            let half = if channel.is_turn_of_new { all / 2 } else { all.div_ceil(2) };
            if channel.is_turn_of_new {
                self.fill_new(channel, parts, all - half, deliver)?;
            }
            self.fill_requeued(channel, parts, half, deliver)?;
        }
        let left = self.left;
        self.fill_new(channel, parts, left, deliver)?;
        let left = self.left;
        self.fill_requeued(channel, parts, left, deliver)
    }

    /// Delivers up to `count` messages that are ready again.
    fn fill_requeued<D: Disk>(
        &mut self,
        channel: &mut Channel,
        parts: &mut Parts<D>,
        count: u64,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<()> {
        let stop_at = self.left.saturating_sub(count);
        while self.wants_more() && self.left > stop_at && channel.held.ready_len() > 0 {
            channel.is_dirty = true;
            self.redeliver(channel, parts, deliver)?;
        }
        Ok(())
    }

    /// Delivers up to `count` new messages: from the own log, then from the oldest part.
    fn fill_new<D: Disk>(
        &mut self,
        channel: &mut Channel,
        parts: &mut Parts<D>,
        count: u64,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<()> {
        let (stop_at, before) = (self.left.saturating_sub(count), self.count);
        while self.wants_more()
            && self.left > stop_at
            && let Some(id) = channel.readings.first_unread()
            && let Some(part) = parts.get_mut(id)
            && let Some(mut reading) = channel.readings.take(id)
        {
            let from = reading.next;
            let read = self.read(channel, (id, &mut part.log), &mut reading, stop_at, deliver);
            let is_stuck = reading.next == from;
            channel.readings.put(id, reading);
            channel.is_dirty = true;
            read?;
            if is_stuck {
                break;
            }
        }
        if !channel.side_ids.is_empty() && channel.readings.first_unread().is_none() {
            channel.side_ids.clear();
        }
        self.fresh += self.count - before;
        Ok(())
    }

    /// Delivers from one part, up to the next jump, until only `stop_at` more may be delivered.
    fn read<D: Disk>(
        &mut self,
        channel: &mut Channel,
        (id, log): (PartId, &mut Log<D>),
        reading: &mut Reading,
        stop_at: u64,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<()> {
        let until = reading.take_jumps();
        let after = log.read(reading.next, until, &mut |record: Record<'_>| {
            self.visit(channel, (id, reading), &record, deliver);
            match self.wants_more() && self.left > stop_at {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        // This passes damaged records too, which will never be readable.
        reading.next = reading.next.max(after);
        reading.take_jumps();
        Ok(())
    }

    const fn wants_more(&self) -> bool {
        self.left > 0 && self.bytes_left > 0
    }

    #[inline] // for each delivery
    fn visit(
        &mut self,
        channel: &mut Channel,
        (part, reading): (PartId, &mut Reading),
        record: &Record<'_>,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) {
        reading.next = record.next;
        if channel.passes((part, reading), record, self.now) {
            // Its bytes count, so that a pull that passes many ends.
            self.bytes_left = self
                .bytes_left
                .saturating_sub((record.next.offset - record.cursor.offset) as usize);
            return;
        }
        let has_tries = !reading.tries.is_empty();
        let tried = has_tries.then(|| reading.tries.remove(&record.cursor.seq));
        let tried = tried.flatten().unwrap_or_default();
        let body = self.keeps_bodies.then(|| Bytes::copy_from_slice(record.body));
        let held = Held { attempts: tried.attempts, body, ..Held::new(part, record) };
        if tried.due > self.now.wall {
            self.bytes_left = self.bytes_left.saturating_sub(record.body.len() + 1);
            return channel.defer(held, self.now.due(tried.due, record.timestamp));
        }
        self.take(channel, held, record.body, deliver);
    }

    fn take(
        &mut self,
        channel: &mut Channel,
        held: Held,
        body: &[u8],
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) {
        if self.has_twins && channel.is_in_flight(held.id) {
            self.bytes_left = self.bytes_left.saturating_sub(body.len() + 1);
            return channel.defer_twin(held, self.now);
        }
        channel.count_locality(self.consumer.locality);
        if self.consumer.samples_out() {
            channel.held.news.finish_one(&held);
            // Its bytes count too, so that a pull that drops every message ends.
            self.bytes_left = self.bytes_left.saturating_sub(body.len() + 1);
            return;
        }
        let (timestamp, id) = (held.timestamp, held.id);
        let attempts = channel.start(held, self.consumer, self.now);
        self.count += 1;
        self.left -= 1;
        self.bytes_left = self.bytes_left.saturating_sub(body.len() + 1);
        deliver(Delivery { timestamp, attempts, id, body });
    }

    fn redeliver<D: Disk>(
        &mut self,
        channel: &mut Channel,
        parts: &mut Parts<D>,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<()> {
        if channel.sets_aside() {
            // This counts, so that a pull that sets many aside ends.
            self.bytes_left = self.bytes_left.saturating_sub(SET_ASIDE_BYTES);
            return Ok(());
        }
        let Some(held) = channel.held.first_ready().cloned() else {
            return Ok(());
        };
        if held.body.is_none() && channel.is_elsewhere(&held) {
            channel.held.take_ready();
        } else if !parts.body_of(&held, &mut |body| self.take_ready(channel, body, deliver))? {
            // The record was damaged after its delivery, so it cannot be delivered again.
            channel.held.take_ready();
            channel.held.news.finish_one(&held);
        }
        Ok(())
    }

    /// Takes the first message that is ready again.
    fn take_ready(
        &mut self,
        channel: &mut Channel,
        body: &[u8],
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) {
        if let Some(held) = channel.held.take_ready() {
            self.take(channel, held, body, deliver);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use grapevine_protocol::{ChannelName, Moment, TopicName};
    use grapevine_storage::{Batch, CacheBudget, LogOptions, MemoryDisk, Mode};

    use super::*;
    use crate::{ConsumerSettings, IdSource, Settings, Signal};

    const BY: ConsumerId = ConsumerId(1);
    const NOW: Now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };

    struct Quiet;

    impl Signal for Quiet {
        fn wake(&self) {}
        fn close(&self) {}
    }

    fn topic_with_a_consumer(rdy: u64) -> Topic<MemoryDisk> {
        let options = LogOptions {
            mode: Mode::WriteThrough,
            segment_bytes_max: 1 << 20,
            cache: Arc::new(CacheBudget::new(1 << 20)),
        };
        let settings = Settings {
            mem_queue_size: 100,
            msg_timeout_max: Duration::from_secs(900),
            channel_consumers_max: 0,
            latency_window: None,
            clock_steps: Default::default(),
        };
        let log = Log::open(MemoryDisk::default(), options).expect("a memory disk opens").0;
        let name = TopicName::new("t").expect("valid");
        let mut topic = Topic::new(name, log, Arc::new(settings));
        let channel = ChannelName::new("c").expect("valid");
        topic.create_channel(&channel, NOW, &mut Wakes::default());
        let consumer = ConsumerSettings {
            id: BY,
            signal: Arc::new(Quiet),
            msg_timeout: Duration::from_secs(60),
            sample_rate: 0,
            locality: Locality::Global,
            seed: 1,
        };
        topic.subscribe("c", consumer).expect("subscribes");
        topic.set_ready("c", BY, rdy);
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
    fn a_consumer_gets_as_many_messages_as_it_has_room_for() {
        let mut topic = topic_with_a_consumer(2);
        publish(&mut topic, &IdSource::new(1, 0), &["a", "b", "c"]);

        let first = pull(&mut topic);
        assert_eq!(first.len(), 2);
        assert_eq!(pull(&mut topic), [], "RDY is a level");
        topic.finish("c", BY, first[0].0, NOW).expect("it is in flight");
        assert_eq!(pull(&mut topic).len(), 1);
    }
}
