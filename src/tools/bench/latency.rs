//! Measures the time from publishing to delivery, at a fixed rate.
//!
//! Messages are due at equal intervals, and their age counts from the due time. So a server that
//! stops for a second is late with all messages of that second, even unsent ones.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use grapevine_client::{ClientError, Connection};
use grapevine_protocol::{ChannelName, TopicName};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::flags::BenchFlags;
use super::load::{self, Load, Tally};
use super::{Broken, Halt, Target};

/// Time to wait for late messages after the last one is due.
const LATE_MAX: Duration = Duration::from_secs(5);

/// Longest recorded age. Longer ones count as this one.
const AGE_MAX: Duration = Duration::from_secs(2 * 3_600);

/// Timers are late by about 50 us, so the last part of a pause polls the clock instead.
const TIMER_LATENESS: Duration = Duration::from_micros(200);

/// Longest sleep of the publisher between two checks whether the bench was stopped.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// Maximum of publishes without an answer. At low rates it is those of a tenth of a second.
const UNANSWERED_MAX: u64 = 10_000;

/// When messages are due. A late message does not delay the next ones.
#[derive(Clone, Copy, Debug)]
struct Pace {
    per_second: u64,
}

impl Pace {
    /// Time from the start until message `index` is due.
    fn due(self, index: u64) -> Duration {
        let nanos = u128::from(index) * 1_000_000_000 / u128::from(self.per_second);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Number of messages that are due within `time`.
    fn count(self, time: Duration) -> u64 {
        let count = time.as_nanos() * u128::from(self.per_second) / 1_000_000_000 + 1;
        u64::try_from(count).unwrap_or(u64::MAX)
    }
}

/// When the messages of one measurement are due, and how old they were when they arrived.
#[derive(Debug)]
pub(super) struct Schedule {
    pace: Pace,
    /// Number of messages to send.
    count: u64,
    size: usize,
    /// Start of the clock for the due times, with which bodies begin.
    epoch: Instant,
    /// Due time of the first message.
    started: OnceLock<Duration>,
    ages: Mutex<Histogram<u64>>,
}

impl Schedule {
    pub(super) fn new(flags: &BenchFlags) -> Self {
        let pace = Pace { per_second: flags.rate };
        let last = flags.duration.saturating_sub(Duration::from_nanos(1));
        Self {
            pace,
            count: pace.count(last).min(flags.messages),
            size: usize::try_from(flags.size).unwrap_or(usize::MAX),
            epoch: Instant::now(),
            started: OnceLock::new(),
            ages: Mutex::new(no_ages()),
        }
    }

    /// A tally that is over with the last message.
    pub(super) fn tally(&self) -> Arc<Tally> {
        Tally::new(self.count)
    }

    /// A body of the right size, for [`stamp`](Self::stamp).
    pub(super) fn body(&self) -> Vec<u8> {
        vec![b'x'; self.size]
    }

    /// Due time of the first message. The first call starts the schedule.
    fn start(&self) -> Duration {
        *self.started.get_or_init(|| self.epoch.elapsed())
    }

    /// Time since the first message was due.
    fn elapsed(&self) -> Duration {
        let start = self.start();
        self.epoch.elapsed().saturating_sub(start)
    }

    /// Waits until message `next` is due, and returns all messages that are due by then. `None`
    /// after the last message, or if the load is over.
    ///
    /// Blocks the thread to wait, because tokio's timers only count milliseconds.
    pub(super) fn wait_for(&self, next: u64, tally: &Tally) -> Option<Range<u64>> {
        while next < self.count && !tally.is_over() {
            let now = self.elapsed();
            let early = self.pace.due(next).saturating_sub(now);
            if early.is_zero() {
                let end = self.pace.count(now).clamp(next + 1, self.count);
                return Some(next..end.min(next + UNANSWERED_MAX));
            }
            pause(early);
        }
        None
    }

    /// Writes the due time of message `index` into its body.
    pub(super) fn stamp(&self, index: u64, body: &mut [u8]) {
        let due = nanos(self.start() + self.pace.due(index));
        body[..8].copy_from_slice(&due.to_be_bytes());
    }

    /// Nanoseconds since the message with this body was due.
    pub(super) fn age_of(&self, body: &[u8]) -> u64 {
        let due = body.first_chunk().map_or(0, |due| u64::from_be_bytes(*due));
        nanos(self.epoch.elapsed()).saturating_sub(due)
    }

    /// Takes the ages that the consumer has recorded.
    pub(super) fn report(&self, ages: Histogram<u64>) {
        *self.ages.lock() = ages;
    }

    /// Waits for the load. Returns the ages of all messages, including those that never arrived.
    pub(super) async fn finish(
        &self,
        load: Load,
        tally: &Tally,
        target: &Target,
        halt: &Halt,
    ) -> Result<Histogram<u64>, Broken> {
        load::finish(load, tally, self.pace.due(self.count) + LATE_MAX, target, halt).await?;
        let mut ages = self.ages.lock().clone();
        add_missing(&mut ages, self.pace, self.count, self.elapsed());
        Ok(ages)
    }
}

/// Data that publisher and consumer share.
#[derive(Debug)]
struct Stream {
    topic: TopicName,
    channel: ChannelName,
    max_in_flight: usize,
    subscribed: Notify,
    schedule: Schedule,
}

/// The ages of all messages at their delivery, in nanoseconds.
pub(super) async fn measure(
    flags: &BenchFlags,
    target: &Target,
    halt: &Halt,
    topic: TopicName,
    channel: ChannelName,
) -> Result<Histogram<u64>, Broken> {
    let stream = Arc::new(Stream {
        topic,
        channel,
        max_in_flight: usize::try_from(flags.max_in_flight).unwrap_or(usize::MAX),
        subscribed: Notify::new(),
        schedule: Schedule::new(flags),
    });
    let tally = stream.schedule.tally();
    let shared = Arc::clone(&stream);
    let load =
        load::on_threads(target, 2, &tally, async move |index, connection, tally| match index {
            0 => shared.consume(connection, tally).await,
            _ => shared.publish(connection, tally).await,
        });
    stream.schedule.finish(load, &tally, target, halt).await
}

impl Stream {
    async fn consume(&self, connection: &mut Connection, tally: &Tally) -> Result<(), ClientError> {
        connection.subscribe(&self.topic, &self.channel).await?;
        connection.note_ready(self.max_in_flight);
        connection.flush().await?;
        self.subscribed.notify_one();
        let mut ages = no_ages();
        let consumed = load::consume(connection, tally, |message| {
            ages.saturating_record(self.schedule.age_of(&message.body));
        });
        let outcome = consumed.await;
        self.schedule.report(ages);
        outcome
    }

    async fn publish(&self, connection: &mut Connection, tally: &Tally) -> Result<(), ClientError> {
        tokio::select! { () = self.subscribed.notified() => {} () = tally.over() => {} }
        let mut body = self.schedule.body();
        let unanswered_max = (self.schedule.pace.per_second / 10).min(UNANSWERED_MAX);
        let mut next = 0;
        let mut unanswered = 0;
        while let Some(due) = self.schedule.wait_for(next, tally) {
            unanswered += due.end - due.start;
            next = due.end;
            // Messages that became due during the pause are sent together.
            for index in due {
                self.schedule.stamp(index, &mut body);
                connection.note_publish(&self.topic, &body);
            }
            connection.flush().await?;
            while unanswered > unanswered_max {
                connection.acknowledged().await?;
                unanswered -= 1;
            }
        }
        for _ in 0..unanswered {
            connection.acknowledged().await?;
        }
        Ok(())
    }
}

/// Blocks for a part of `time`.
fn pause(time: Duration) {
    match time.checked_sub(TIMER_LATENESS) {
        Some(time) => thread::sleep(time.min(SLEEP_MAX)),
        // The server may need this core.
        None => thread::yield_now(),
    }
}

/// Adds the missing messages, taken to be the newest ones, with their ages at `now`.
fn add_missing(ages: &mut Histogram<u64>, pace: Pace, count: u64, now: Duration) {
    for index in ages.len()..count {
        ages.saturating_record(nanos(now.saturating_sub(pace.due(index))));
    }
}

/// An empty histogram of ages in nanoseconds.
pub(super) fn no_ages() -> Histogram<u64> {
    Histogram::new_with_bounds(1, nanos(AGE_MAX), 3).expect("the bounds are constants")
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn messages_are_due_at_even_distances() {
        let pace = Pace { per_second: 2_000 };
        assert_eq!(
            (pace.due(0), pace.due(1), pace.due(2_000)),
            (Duration::ZERO, MS / 2, 1_000 * MS)
        );
        assert_eq!(
            (pace.count(Duration::ZERO), pace.count(MS), pace.count(1_000 * MS)),
            (1, 3, 2_001)
        );
        assert_eq!(Pace { per_second: 3 }.due(3_000_000_000), Duration::from_secs(1_000_000_000));
    }

    #[test]
    fn what_has_not_come_counts_with_the_age_that_it_has() {
        let mut ages = no_ages();
        for _ in 0..6 {
            ages.record(nanos(MS)).unwrap();
        }
        add_missing(&mut ages, Pace { per_second: 1_000 }, 10, 109 * MS);
        let at = |quantile| ages.value_at_quantile(quantile) / 1_000_000;
        assert_eq!((ages.len(), at(0.5), at(0.7), at(1.0)), (10, 1, 100, 103));
    }
}
