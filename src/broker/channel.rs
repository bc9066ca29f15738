//! A channel: a reader of the topic's parts, and its unfinished messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::{Cursor, PartId};

use crate::bounds::Dropped;
use crate::clock::{Due, Now};
use crate::consumer::{Consumer, Deadlines};
use crate::holdings::Holdings;
use crate::in_flight::Held;
use crate::latency::Latency;
use crate::line::{Line, Standing};
use crate::reading::Readings;
use crate::take_over::Resting;
use crate::topic::{Settings, Wakes};
use crate::{ConsumerId, Rules, Unanswered};

/// A reader of the topic's parts.
///
/// Every released message is in exactly one place: ahead of a reading (not yet handed out), in
/// `held`, or finished. A release puts deferred publishes into `held`. A reading skips them when it
/// reaches them.
pub struct Channel {
    pub(crate) readings: Readings,
    /// Messages in flight, deferred or ready again.
    pub(crate) held: Holdings,
    /// Its saved state in parts that the topic does not deliver yet.
    pub(crate) resting: BTreeMap<PartId, Resting>,
    /// Moved messages that a replay may meet in their old places too: whether they have copies, and
    /// their ids.
    pub(crate) side_ids: BTreeSet<(bool, u64)>,
    /// Whether the last pull began with messages never handed out.
    pub(crate) is_turn_of_new: bool,
    pub(crate) rules: Rules,
    pub(crate) dropped: Dropped,
    /// Ids of messages that are set aside as dead letters.
    pub(crate) dying: BTreeSet<u64>,
    pub(crate) dead_count: u64,
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    /// Consumers that wait for messages, and those woken since.
    pub(crate) line: Line,
    pub(crate) deadlines: Deadlines,
    pub(crate) is_paused: bool,
    /// Changed since the last checkpoint.
    pub(crate) is_dirty: bool,
    /// Whether it has got messages since the last checkpoint.
    pub(crate) has_grown: bool,
    /// Not later than the first deadline in `held`.
    pub(crate) next_due: Moment,
    pub(crate) message_count: u64,
    pub(crate) requeue_count: u64,
    pub(crate) timeout_count: u64,
    pub(crate) zone_local_count: u64,
    pub(crate) region_local_count: u64,
    pub(crate) global_count: u64,
    pub(crate) latency: Option<Latency>,
}

impl Channel {
    /// A channel that begins the own log at `next`.
    pub(crate) fn new(next: Cursor, settings: &Settings, now: Now) -> Self {
        Self {
            readings: Readings::new(next),
            held: Holdings::default(),
            resting: BTreeMap::new(),
            side_ids: BTreeSet::new(),
            is_turn_of_new: false,
            rules: Rules::default(),
            dropped: Dropped::default(),
            dying: BTreeSet::new(),
            dead_count: 0,
            consumers: BTreeMap::new(),
            line: Line::default(),
            deadlines: Deadlines::default(),
            is_paused: false,
            is_dirty: true,
            has_grown: false,
            next_due: Moment::MAX,
            message_count: 0,
            requeue_count: 0,
            timeout_count: 0,
            zone_local_count: 0,
            region_local_count: 0,
            global_count: 0,
            latency: settings.latency_window.map(|window| Latency::new(window, now.mono)),
        }
    }

    /// Messages waiting: not yet handed out, or ready again.
    pub(crate) fn depth(&self) -> u64 {
        self.readings.depth() + self.held.ready_len() as u64
    }

    /// Messages that wait, are in flight or deferred.
    pub(crate) fn unfinished(&self) -> u64 {
        self.depth() + (self.held.len() - self.held.ready_len()) as u64
    }

    /// As [`depth`](Self::depth), but at least 1 while a log has unread messages.
    ///
    /// Damaged or lost deferred publishes still count as deferred, which makes `depth` too small.
    pub(crate) fn waiting(&self) -> u64 {
        self.depth().max(u64::from(self.readings.first_unread().is_some()))
    }

    /// The lowest position in a part that this channel holds, or `next` if that is lower.
    pub(crate) fn floor(&self, part: PartId, next: Cursor) -> Cursor {
        self.held.places().floor(part).map_or(next, |floor| floor.min(next))
    }

    /// Puts a message into the deferred set.
    pub(crate) fn defer(&mut self, held: Held, due: Due) {
        self.next_due = self.next_due.min(due.moment());
        self.held.add_deferred(held, due);
    }

    /// Forgets messages that are ready again or deferred. The copies are not told. Returns them.
    pub(crate) fn drop_waiting(&mut self, is_dropped: impl Fn(&Held) -> bool) -> Vec<Held> {
        let dropped = self.held.take_waiting(is_dropped);
        self.is_dirty |= !dropped.is_empty();
        dropped
    }

    /// Counts one message less in flight for `consumer`, after its answer.
    pub(crate) fn answered(&mut self, consumer: ConsumerId) -> Option<&mut Consumer> {
        self.is_dirty = true;
        let consumer = self.consumers.get_mut(&consumer)?;
        consumer.in_flight -= 1;
        consumer.sweep(self.held.in_flight());
        Some(consumer)
    }

    /// FIN: the message is done.
    pub(crate) fn finish(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        now: Now,
    ) -> Result<(), Unanswered> {
        let held = self.held.take(id, consumer)?;
        self.held.news.finish_one(&held);
        if let Some(consumer) = self.answered(consumer) {
            consumer.finish_count += 1;
        }
        if let Some(latency) = &mut self.latency {
            latency.record(now.wall - held.timestamp, now.mono);
        }
        Ok(())
    }

    /// REQ: makes the message ready again, after `delay` if it is not zero.
    pub(crate) fn requeue(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        delay: Duration,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<(), Unanswered> {
        if delay.is_zero() {
            self.held.give_back(id, consumer)?;
        } else {
            let held = self.held.take(id, consumer)?;
            self.defer(held, now.after(delay));
        }
        if let Some(consumer) = self.answered(consumer) {
            consumer.requeue_count += 1;
        }
        self.requeue_count += 1;
        if delay.is_zero() {
            self.wake_for(1, wakes);
        }
        Ok(())
    }

    /// TOUCH: the deadline becomes `now` + the consumer's timeout, at most `timeout_max` after
    /// delivery.
    pub(crate) fn touch(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        now: Now,
        timeout_max: Duration,
    ) -> Result<(), Unanswered> {
        let entry = self.held.owned(id, consumer)?;
        let Some(owner) = self.consumers.get_mut(&consumer) else {
            return Err(Unanswered::NotInFlight);
        };
        owner.untouched(id, entry.deadline);
        entry.deadline = (now.mono + owner.msg_timeout).min(entry.delivered_at + timeout_max);
        owner.touched(id, entry.deadline);
        self.deadlines.note(owner, entry.deadline);
        self.next_due = self.next_due.min(entry.deadline);
        Ok(())
    }

    /// Makes ready the messages that timed out or whose delay is over. Cheap while nothing is due.
    pub(crate) fn expire(&mut self, now: Now, wakes: &mut Wakes) {
        if self.next_due > now.mono {
            return;
        }
        let mut ready = 0;
        while let Some(id) = self.deadlines.take_due(now.mono) {
            ready += self.expire_consumer(id, now, wakes);
        }
        let next_due = self.deadlines.next_due().unwrap_or(Moment::MAX);
        ready += self.held.end_delays(now.mono);
        self.next_due = self.held.next_due().map_or(next_due, |due| due.min(next_due));
        if ready > 0 {
            self.is_dirty = true;
            self.wake_for(ready, wakes);
        }
    }

    /// Makes ready the messages of one consumer that timed out. Returns their number.
    fn expire_consumer(&mut self, id: ConsumerId, now: Now, wakes: &mut Wakes) -> u64 {
        let Some(consumer) = self.consumers.get_mut(&id) else { return 0 };
        self.deadlines.forget(consumer);
        let mut ready = 0;
        while let Some((deadline, message)) = consumer.next_due(now.mono) {
            if self.held.time_out(message, id, deadline) {
                consumer.in_flight -= 1;
                ready += 1;
            }
        }
        self.timeout_count += ready;
        if ready > 0 {
            self.line.put_last(consumer);
            // The consumer has room again, and may be the only one to take these messages.
            match consumer.standing {
                Standing::Away if consumer.is_stuck => wakes.push(&consumer.signal),
                Standing::Away => self.line.join(consumer),
                Standing::Waiting { .. } | Standing::Woken { .. } => {}
            }
        }
        if let Some(deadline) = consumer.earliest_deadline(self.held.in_flight()) {
            self.deadlines.note(consumer, deadline);
        }
        ready
    }

    /// Adds `consumer` to the line of those to wake for new messages.
    pub(crate) fn wait(&mut self, consumer: ConsumerId) {
        if let Some(consumer) = self.consumers.get_mut(&consumer) {
            self.line.join(consumer);
        }
    }

    /// How many messages the waiting and the woken consumers can take.
    pub(crate) fn waiting_room(&self) -> u64 {
        if self.is_paused { 0 } else { self.line.room() }
    }

    /// Takes `consumer` out of the line. If it was woken already, others are woken instead.
    pub(crate) fn unwait(&mut self, consumer: ConsumerId, wakes: &mut Wakes) {
        let Some(consumer) = self.consumers.get_mut(&consumer) else { return };
        consumer.is_stuck = true;
        if let Standing::Woken { .. } = self.line.leave(consumer) {
            self.wake_for(self.waiting(), wakes);
        }
    }

    /// Wakes waiting consumers for `count` new messages: nearest first, then longest waiting.
    ///
    /// Near consumers are filled before farther ones are woken. Among equally near ones each new
    /// message wakes one more, so that a burst is shared.
    pub(crate) fn wake_for(&mut self, count: u64, wakes: &mut Wakes) {
        if self.is_paused {
            return;
        }
        let mut left = count;
        let mut near = 0;
        let (mut woken, mut room) = (0, 0);
        while woken < left
            && let Some(id) = self.line.first()
            && let Some(consumer) = self.consumers.get_mut(&id)
        {
            if consumer.rank != near {
                left = left.saturating_sub(room);
                near = consumer.rank;
                (woken, room) = (0, 0);
                if left == 0 {
                    return;
                }
            }
            if consumer.room() == 0 {
                self.line.leave(consumer);
                continue;
            }
            self.line.wake(consumer);
            woken += 1;
            room += consumer.room();
            wakes.push(&consumer.signal);
        }
    }

    /// Removes a consumer. Its messages are ready again at once.
    ///
    /// nsqd lets them time out, which only delays them.
    pub(crate) fn remove_consumer(&mut self, id: ConsumerId, wakes: &mut Wakes) -> bool {
        let Some(mut consumer) = self.consumers.remove(&id) else {
            return false;
        };
        let mut returned = 0;
        for held in consumer.held_ids() {
            returned += u64::from(self.held.give_back(held, id).is_ok());
        }
        debug_assert_eq!(returned, consumer.in_flight, "every message in flight has a deadline");
        self.deadlines.forget(&mut consumer);
        if let Standing::Woken { .. } = self.line.remove(&mut consumer) {
            returned += 1; // it may have been woken for a message that another must take
        }
        self.is_dirty |= returned > 0;
        self.wake_for(returned, wakes);
        true
    }

    /// Drops all waiting, deferred and in-flight messages.
    pub(crate) fn empty(&mut self, wakes: &mut Wakes) {
        for part in self.readings.parts() {
            self.readings.change(part, |reading| {
                reading.skip_all();
                self.held.news.finish(part, 0, reading.end.seq);
            });
        }
        self.clear_held(wakes);
    }

    /// Forgets all messages that it holds. Consumers have room again.
    pub(crate) fn clear_held(&mut self, wakes: &mut Wakes) {
        self.held.clear();
        self.dying.clear();
        self.next_due = Moment::MAX;
        self.is_dirty = true;
        for consumer in self.consumers.values_mut() {
            consumer.forget_in_flight();
            self.deadlines.forget(consumer);
            wakes.push(&consumer.signal);
        }
    }
}
