//! Commands of a subscribed connection: SUB, RDY, FIN, REQ, TOUCH, and its end.

use std::time::Duration;

use grapevine_storage::Disk;
use tracing::warn;

use crate::clock::Now;
use crate::topic::{Topic, Wakes};
use crate::{Channel, ConsumerId, ConsumerSettings, Unanswered, WorkerState};

/// A refused SUB. `Display` gives the text after `E_SUB_FAILED SUB failed`.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SubscribeError {
    /// The topic or channel was deleted meanwhile.
    #[error("exiting")]
    Exiting,
    /// The channel has `--max-channel-consumers` already.
    #[error("consumers exceed limit of {0}")]
    TooManyConsumers(usize),
}

/// Effect of a consumer's departure.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Unsubscribed {
    /// The channel stays.
    Stays,
    /// The last consumer left an ephemeral channel, which is deleted.
    ChannelEnded,
    /// The ephemeral topic has lost its last channel too. The owner removes the topic.
    TopicEnded,
}

impl<D: Disk> Topic<D> {
    /// Subscribes a connection to an existing channel; it gets nothing before
    /// [`set_ready`](Self::set_ready).
    ///
    /// # Errors
    ///
    /// [`SubscribeError`]; nothing changed.
    pub fn subscribe(
        &mut self,
        channel: &str,
        consumer: ConsumerSettings,
    ) -> Result<(), SubscribeError> {
        let consumers_max = self.settings.channel_consumers_max;
        let is_exiting = self.is_exiting;
        let Some(channel) = self.channels.get_mut(channel).filter(|_| !is_exiting) else {
            return Err(SubscribeError::Exiting);
        };
        if consumers_max > 0 && channel.consumers().len() >= consumers_max {
            return Err(SubscribeError::TooManyConsumers(consumers_max));
        }
        channel.add_consumer(consumer);
        Ok(())
    }

    /// Ends a subscription. The messages of the connection come again.
    pub fn unsubscribe(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        now: Now,
        wakes: &mut Wakes,
    ) -> Unsubscribed {
        let is_ephemeral =
            self.channels.get_key_value(channel).is_some_and(|it| it.0.is_ephemeral());
        let Some(found) = self.channels.get_mut(channel) else { return Unsubscribed::Stays };
        let deferred_before = found.pending().deferred_len();
        let was_subscribed = found.remove_consumer(consumer, self.is_exiting, now, wakes);
        let delayed = found.pending().deferred_len().saturating_sub(deferred_before);
        if delayed > 0 && found.rules().uses_lost_delays() {
            warn!(
                topic = %self.name, channel, messages = delayed,
                "consumers were lost again and again with these messages, which now wait for up \
                 to two minutes; `grapevine retry` ends the wait"
            );
        }
        let was_last = was_subscribed && found.consumers().len() == 0;
        self.next_due = self.next_due.min(found.next_due());
        self.note_free_key(channel);
        if !is_ephemeral || !was_last {
            return Unsubscribed::Stays;
        }
        self.delete_channel(channel);
        if self.name.is_ephemeral() && self.channels.is_empty() {
            Unsubscribed::TopicEnded
        } else {
            Unsubscribed::ChannelEnded
        }
    }

    /// RDY: sets how many messages the consumer may have in flight from now on.
    pub fn set_ready(&mut self, channel: &str, consumer: ConsumerId, rdy: u64) {
        if let Some(it) = self.channels.get_mut(channel) {
            it.set_ready(consumer, rdy);
        }
    }

    /// Notes what a gateway says about the worker behind this consumer.
    pub fn set_worker_state(&mut self, channel: &str, consumer: ConsumerId, state: WorkerState) {
        if let Some(it) = self.channels.get_mut(channel) {
            it.set_worker_state(consumer, state);
        }
    }

    /// FIN: the message is done.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn finish(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        id: u64,
        now: Now,
    ) -> Result<(), Unanswered> {
        let found = self.channel(channel)?;
        found.finish(consumer, id, now)?;
        mutant!(SkipsWakeOnFreePlace && found.has_throttle(), return Ok(()));
        if found.waits_for_answers() {
            self.note_free_key(channel);
        }
        Ok(())
    }

    /// REQ: makes the message ready again, after `delay` or its backoff, whichever is longer.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn requeue(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        id: u64,
        delay: Duration,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<(), Unanswered> {
        let found = self.channel(channel)?;
        let result = found.requeue(consumer, id, delay, now, wakes);
        let due = found.next_due();
        if found.has_throttle() {
            self.note_free_key(channel);
        }
        self.next_due = self.next_due.min(due);
        result
    }

    /// Makes a message ready again that never reached a consumer. Its delivery is not an attempt.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn requeue_unseen(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        id: u64,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<(), Unanswered> {
        let channel = self.channel(channel)?;
        let result = channel.requeue_unseen(consumer, id, now, wakes);
        let due = channel.next_due();
        self.next_due = self.next_due.min(due);
        result
    }

    /// TOUCH: the message's timeout starts again, up to `--max-msg-timeout` after its delivery.
    /// A `timeout` replaces the consumer's.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; nothing changed.
    pub fn touch(
        &mut self,
        channel: &str,
        consumer: ConsumerId,
        id: u64,
        timeout: Option<Duration>,
        now: Now,
    ) -> Result<(), Unanswered> {
        let timeout_max = self.settings.msg_timeout_max;
        let channel = self.channel(channel)?;
        let result = channel.touch(consumer, id, now, timeout, timeout_max);
        let due = channel.next_due();
        self.next_due = self.next_due.min(due);
        result
    }

    /// The number of deliveries of a message that is in flight or held.
    pub fn attempts(&self, channel: &str, id: u64) -> Option<u16> {
        let pending = self.channels.get(channel)?.pending();
        let in_flight = pending.in_flight().get(id).map(|entry| &entry.pending);
        Some(in_flight.or_else(|| pending.held(id))?.attempts())
    }

    /// When the messages with this id were published that are in flight or held, in that order. Two
    /// nodes may have given out the same id.
    pub fn running_timestamps(&self, channel: &str, id: u64) -> Vec<i64> {
        let Some(pending) = self.channels.get(channel).map(Channel::pending) else {
            return Vec::new();
        };
        let in_flight = pending.in_flight().get(id).map(|entry| &entry.pending);
        in_flight.into_iter().chain(pending.held(id)).map(|it| it.timestamp).collect()
    }

    fn channel(&mut self, channel: &str) -> Result<&mut Channel, Unanswered> {
        self.channels.get_mut(channel).ok_or(Unanswered::NotInFlight)
    }
}
