//! What a consumer does with a message: how long it works, and how it answers.

use std::time::Duration;

use crate::broker::observer::Received;
use crate::broker::process::{Answer, Delivered};
use crate::broker::workers::Worker;
use crate::broker::{ANSWER, Brokers};
use crate::world::World;

/// Average time that a consumer works on a message.
const WORK_SECONDS: f64 = 0.03;

/// Among messages that are answered late or never, the share answered late.
const LATE_SHARE: f64 = 0.5;

/// The time of a late answer, in timeouts.
const LATE_AFTER: f64 = 1.3;

/// Share of messages that are touched once before they are finished.
const TOUCH_SHARE: f64 = 0.05;

/// Share of requeued messages without a delay.
const AT_ONCE_SHARE: f64 = 0.4;

/// Longest delay of the other requeued messages, in ms.
const REQUEUE_MS_MAX: f64 = 800.0;

impl World<'_> {
    /// Lets a consumer receive a message. Returns its answers, if any, each with the time until it.
    pub(super) fn work_on(
        &self,
        b: &mut Brokers,
        worker: Worker,
        (topic, channel): (u32, u32),
        message: Delivered,
    ) -> Vec<(Duration, Answer)> {
        let answers = match b.workers {
            Some(_) => self.work_on_any_job(b, worker, channel, message),
            None if b.gives_up(worker, message) => vec![(Duration::ZERO, Answer::Finish)],
            None if b.crashes(worker, message, self.now) => Vec::new(),
            None => self.work_on_short_job(b, worker.0, channel, message),
        };
        let is_late =
            |after| b.workers.is_none() && after == b.plan.msg_timeout.mul_f64(LATE_AFTER);
        let will_finish =
            matches!(answers.last(), Some((after, Answer::Finish)) if !is_late(*after));
        let named = b.named.as_ref();
        let received = Received {
            number: message.number,
            channel,
            is_ordered: named
                .map_or(b.rules.in_order.is_some(), |it| it.is_ordered(topic, channel)),
            will_finish,
            consumers_since: named.map_or(0, |it| it.consumers_begin(topic)),
        };
        b.observer.delivered(received, self.now);
        answers
    }

    fn work_on_short_job(
        &self,
        b: &Brokers,
        index: usize,
        channel: u32,
        message: Delivered,
    ) -> Vec<(Duration, Answer)> {
        let ids =
            [ANSWER, message.number, u64::from(channel), index as u64, u64::from(message.attempts)];
        let draw = b.rng.draw(&ids);
        let timeout = b.plan.msg_timeout;
        let work = match &b.named {
            Some(named) => named.work_time(message.number, channel, b.plan.gateway, self.now),
            None => Duration::from_secs_f64(draw.exponential(0, WORK_SECONDS)),
        };
        let work = work.min(timeout / 2);
        let mut answers = Vec::new();
        if b.is_poison(message.number) {
            // The worker crashes before it answers.
        } else if draw.chance(1, b.plan.timeout) {
            if draw.chance(2, LATE_SHARE) {
                answers.push((timeout.mul_f64(LATE_AFTER), Answer::Finish));
            }
        } else if draw.chance(3, b.plan.requeue) {
            let delay = (draw.unit(5) * REQUEUE_MS_MAX) as u64;
            let delay = if draw.chance(4, AT_ONCE_SHARE) { 0 } else { delay };
            answers.push((work, Answer::Requeue(Duration::from_millis(delay))));
        } else if b.named.is_none() && draw.chance(6, TOUCH_SHARE) {
            answers.push((timeout.mul_f64(0.6), Answer::Touch));
            answers.push((timeout.mul_f64(1.2), Answer::Finish));
        } else {
            answers.push((work, Answer::Finish));
        }
        answers
    }
}
