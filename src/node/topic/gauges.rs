//! The queues of a topic as reports show them: the statistics of the last round, and their rates.
//!
//! A report reads these and no topic's lock, so it answers while the disk hangs. A quiet topic is
//! not measured again.

use std::time::Duration;

use grapevine_admin::health::{Backlog, Blocking, Failing, Queue};
use grapevine_broker::{Gauge, Now};
use grapevine_protocol::documents::LetterView;
use grapevine_protocol::{ChannelName, MessageId, Moment};
use grapevine_storage::StoredMessage;
use parking_lot::Mutex;
use tracing::warn;

use super::rates::Rates;
use super::trends::Trends;
use crate::topic::{Meter, Reading};

/// After messages have waited for so long, a burst counts as growth too: it may be one of many.
const BURST_TIME_MAX: Duration = Duration::from_secs(60);

/// A message that no consumer has blocks its key after this time
/// if it has had one attempt at most.
const FIRST_ATTEMPT_BLOCKS_AFTER: Duration = Duration::from_secs(60);

/// The same for a message that has had a second attempt.
const RETRY_BLOCKS_AFTER: Duration = Duration::from_secs(3);

/// Jobs count as long if no more were finished in the last ten seconds. A rate would not do: after
/// a quiet time, it takes one finished job for one in each second.
const LONG_JOBS_LATELY_MAX: u64 = 4;

/// A consumer's next job may be at another node, whose round shows it up to this time later.
const NEXT_JOB_WITHIN: Duration = Duration::from_secs(2);

/// Dead letters in a row are reported for this time after the last one.
const DEAD_IN_A_ROW_FOR: Duration = Duration::from_secs(600);

/// Shortest time between two log lines about the blocked keys of a channel.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The queues of one topic; empty until it is measured.
#[derive(Debug, Default)]
pub(crate) struct Gauges(Mutex<Measured>);

#[derive(Debug, Default)]
struct Measured {
    queues: Vec<Watched>,
    /// The origin of the first message, if the topic keeps dead letters.
    letter: Option<Box<LetterView>>,
    backlog: Backlog,
    /// Whether all rates are 0.
    is_still: bool,
    /// Whether messages wait behind others of their keys.
    has_key_queues: bool,
}

/// One queue, and its last seconds.
#[derive(Debug)]
struct Watched {
    gauge: Gauge,
    /// Since when messages wait, and since when they do so without a FIN.
    waits_since: Moment,
    stands_since: Moment,
    /// Whether a message was requeued or has timed out since `stands_since`.
    has_retried: bool,
    /// The last round that found none in flight after one that did.
    answered_at: Option<Moment>,
    /// The dead letters since the last FIN, and the round that found the last of them.
    dead_in_a_row: (u64, Moment),
    rates: Rates,
    trends: Trends,
    meter: Meter,
    /// Since when each of `gauge.blocked` has held its key.
    blocking_since: Vec<Moment>,
    /// The last blocking message in the log, and the time of that line.
    logged: Option<(String, Moment)>,
}

impl Watched {
    fn new(gauge: Gauge, now: Moment) -> Self {
        let blocking_since = vec![now; gauge.blocked.len()];
        // Messages expire at a start too, before the first round.
        let mut rates = Rates::default();
        rates.update(&Gauge { expired: 0, ..gauge.clone() }, &gauge, now);
        let mut trends = Trends::default();
        trends.update(&Gauge::default(), &gauge, now);
        Self {
            dead_in_a_row: (if gauge.finished == 0 { gauge.dead - gauge.given_up } else { 0 }, now),
            gauge,
            waits_since: now,
            stands_since: now,
            has_retried: false,
            answered_at: None,
            rates,
            trends,
            meter: Meter::default(),
            blocking_since,
            logged: None,
        }
    }

    /// The messages that have held back others for a while, although consumers are there.
    fn blocking(&self, now: Moment) -> Vec<Blocking> {
        let has_consumers = self.gauge.consumers > 0 && !self.gauge.is_paused;
        let all = self.gauge.blocked.iter().zip(&self.blocking_since).filter(|(it, since)| {
            let limit =
                if it.attempts < 2 { FIRST_ATTEMPT_BLOCKS_AFTER } else { RETRY_BLOCKS_AFTER };
            // The consumer of a first attempt is still within the timeout that it has asked for.
            let is_at_work = it.attempts < 2 && it.is_in_flight;
            let waits_for_limit = it.attempts == 0 && self.gauge.is_throttled;
            has_consumers && !is_at_work && !waits_for_limit && now.since(**since) >= limit
        });
        let all = all.map(|(it, since)| Blocking {
            id: MessageId::from_u64(it.id).to_string(),
            key: it.key.clone(),
            key_hidden: false,
            attempts: it.attempts,
            seconds: now.since(*since).as_secs(),
            behind: it.behind,
        });
        all.collect()
    }

    /// The key that has most of the waiting messages, or so many that other keys wait too.
    fn busy_key(&self) -> Option<Blocking> {
        let longest = self.gauge.blocked.iter().max_by_key(|it| it.behind)?;
        let is_busy = self.gauge.reads_no_further || longest.behind > self.gauge.waiting / 2;
        is_busy.then(|| Blocking {
            key: longest.key.clone(),
            behind: longest.behind,
            ..Blocking::default()
        })
    }

    /// Logs the first blocking message, unless the log has it. The key is left out, because it is a
    /// part of the body.
    fn log_blocked_key(&mut self, topic: &str, now: Moment) {
        let Some(Blocking { id, attempts, behind, .. }) = self.blocking(now).into_iter().next()
        else {
            return;
        };
        if self
            .logged
            .as_ref()
            .is_none_or(|(logged, at)| *logged != id && now.since(*at) >= LOG_INTERVAL)
        {
            warn!(
                topic,
                channel = self.gauge.channel.as_deref(),
                id,
                attempts,
                behind,
                blocks_all = self.gauge.reads_no_further,
                "a message blocks its key (policy in_order); finish it, or use grapevine dead make"
            );
            self.logged = Some((id, now));
        }
    }

    fn update(mut self, gauge: Gauge, now: Moment) -> Self {
        let before = std::mem::replace(&mut self.gauge, gauge);
        let since =
            |id| before.blocked.iter().position(|it| it.id == id).map(|at| self.blocking_since[at]);
        self.blocking_since =
            self.gauge.blocked.iter().map(|it| since(it.id).unwrap_or(now)).collect();
        if before.waiting == 0 {
            self.waits_since = now;
        }
        let is_held_up = before.is_paused || before.consumers == 0;
        if before.waiting == 0 || is_held_up || before.finished != self.gauge.finished {
            self.stands_since = now;
            self.has_retried = false;
        } else {
            self.has_retried |= before.retries != self.gauge.retries;
        }
        if before.in_flight > 0 && self.gauge.in_flight == 0 {
            self.answered_at = Some(now);
        }
        let died =
            (self.gauge.dead - self.gauge.given_up).saturating_sub(before.dead - before.given_up);
        if self.gauge.finished != before.finished {
            self.dead_in_a_row = (0, now);
        } else if died > 0 {
            let earlier = self.dead_in_a_row(now);
            self.dead_in_a_row = (earlier + died, now);
        }
        self.rates.update(&before, &self.gauge, now);
        self.trends.update(&before, &self.gauge, now);
        self.meter.update(&before, &self.gauge, now);
        self
    }

    fn dead_in_a_row(&self, now: Moment) -> u64 {
        let (count, last) = self.dead_in_a_row;
        if now.since(last) < DEAD_IN_A_ROW_FOR { count } else { 0 }
    }

    /// Whether consumers are at a job of seconds or more, or have only just ended one.
    fn has_long_job(&self, now: Moment) -> bool {
        let has_just_ended = self.answered_at.is_some_and(|at| now.since(at) < NEXT_JOB_WITHIN);
        let is_at_work = self.gauge.in_flight > 0 && !self.has_retried;
        (is_at_work || has_just_ended) && self.rates.finished_lately() <= LONG_JOBS_LATELY_MAX
    }

    /// The seconds that the backlog of a throttled channel needs.
    fn time_at_limits(&self) -> Option<u64> {
        let limit = self.gauge.max_rate.map(|rate| rate.interval().as_secs_f64().recip());
        let per_second = match limit {
            // The last seconds say little about a rate of a few messages a minute.
            Some(limit) if limit < 1.0 => limit,
            Some(limit) => limit.min(self.rates.finished()),
            None => self.rates.finished(),
        };
        let is_known = self.gauge.is_throttled && per_second > 0.0;
        is_known.then(|| (self.gauge.waiting as f64 / per_second).ceil() as u64)
    }

    fn queue(&self, topic: &str, now: Now) -> Queue {
        let gauge = &self.gauge;
        let growth = match now.mono.since(self.waits_since) < BURST_TIME_MAX {
            true => self.rates.growth_without_bursts(),
            false => self.rates.growth(),
        };
        let since = |moment| if gauge.waiting > 0 { now.mono.since(moment).as_secs() } else { 0 };
        let oldest = gauge.oldest.map_or(0, |at| age(at, now));
        let lag = oldest.min(since(self.waits_since));
        let (failed_attempts, good_attempts) = self.trends.failures(now.mono).unwrap_or_default();
        let blocking = self.blocking(now.mono);
        let failing =
            |(id, attempts)| Failing { id: MessageId::from_u64(id).to_string(), attempts };
        Queue {
            topic: topic.to_owned(),
            channel: gauge.channel.as_ref().map(ToString::to_string).unwrap_or_default(),
            waiting: gauge.waiting,
            in_flight: gauge.in_flight,
            deferred: gauge.deferred,
            consumers: gauge.consumers - gauge.legs,
            legs: gauge.legs,
            oldest,
            lag,
            oldest_due: lag.max(gauge.oldest_undelayed.map_or(0, |at| age(at, now))),
            failed_attempts,
            good_attempts,
            keeps_growing: self.trends.keeps_growing(),
            busy_key: self.busy_key(),
            standstill: since(self.stands_since),
            rate_in: self.rates.received(),
            rate_out: self.rates.finished(),
            growth,
            overflow: self.rates.overflowed(),
            expired: self.rates.expired(),
            working: gauge.in_flight > 0 && !self.has_retried,
            polled: gauge.is_polled,
            full: gauge.is_full,
            paused: gauge.is_paused,
            suspects: gauge.suspects,
            throttled: gauge.is_throttled,
            throttled_for: self.time_at_limits().unwrap_or(0),
            failing: gauge.failing.map(failing),
            dead_in_a_row: self.dead_in_a_row(now.mono),
            blocks_all: gauge.reads_no_further && !blocking.is_empty(),
            blocking,
            ..Queue::default()
        }
    }
}

/// Seconds since a wall time in nanoseconds.
fn age(at: i64, now: Now) -> u64 {
    u64::try_from(now.wall.saturating_sub(at) / 1_000_000_000).unwrap_or(0)
}

impl Gauges {
    /// Logs messages that block their keys. Returns whether all rates are 0.
    pub(super) fn log_blocked_keys(&self, topic: &str, now: Moment) -> bool {
        let mut measured = self.0.lock();
        if measured.has_key_queues {
            for queue in &mut measured.queues {
                queue.log_blocked_key(topic, now);
            }
        }
        measured.is_still
    }

    /// Counts the waits of all queues from `now`, because the topic could not deliver before.
    pub(super) fn restart_waits(&self, now: Moment) {
        for queue in &mut self.0.lock().queues {
            queue.waits_since = now;
            queue.stands_since = now;
        }
    }

    /// Takes a new measurement. `dead_letter`: the oldest one, if this is a dead-letter topic.
    pub(super) fn update(
        &self,
        gauges: Vec<Gauge>,
        is_replicated: bool,
        dead_letter: Option<StoredMessage<'_>>,
        now: Moment,
    ) {
        let measured = &mut *self.0.lock();
        measured.letter = dead_letter.and_then(|it| serde_json::from_slice(&it.origin).ok());
        let unfinished = gauges.iter().map(|it| it.waiting + it.in_flight + it.deferred).sum();
        // A chapter that has moved here has no other replica either, if the factor is 1.
        let only_here =
            if is_replicated { gauges.iter().map(|it| it.unreplicated).sum() } else { unfinished };
        measured.backlog = Backlog { unfinished, only_here };
        // Both lists are in the order of their names.
        let mut known = std::mem::take(&mut measured.queues).into_iter().peekable();
        measured.queues = Vec::from_iter(gauges.into_iter().map(|gauge| {
            while known.next_if(|it| it.gauge.channel < gauge.channel).is_some() {}
            match known.next_if(|it| it.gauge.channel == gauge.channel) {
                Some(watched) => watched.update(gauge, now),
                None => Watched::new(gauge, now),
            }
        }));
        measured.has_key_queues = measured.queues.iter().any(|it| it.gauge.behind > 0);
        measured.is_still = measured.queues.iter().all(|it| it.rates.is_still());
    }

    /// What has happened to the topic's backlog and to each channel since the last call.
    pub(crate) fn readings(&self, now: Now) -> Vec<Reading> {
        let read = |it: &mut Watched| {
            it.meter.read(&it.gauge, it.gauge.oldest.map_or(0, |at| age(at, now)))
        };
        self.0.lock().queues.iter_mut().map(read).collect()
    }

    /// Whether measuring again would change nothing and log nothing.
    pub(super) fn is_settled(&self) -> bool {
        let measured = self.0.lock();
        let is_throttled = measured.queues.iter().any(|it| it.gauge.is_throttled);
        measured.is_still && !measured.has_key_queues && !is_throttled
    }

    /// The channels with messages behind others of their keys, and the number of these.
    pub(crate) fn behind(&self) -> Vec<(ChannelName, u64)> {
        let measured = self.0.lock();
        let gauges = measured.queues.iter().map(|it| &it.gauge).filter(|it| it.behind > 0);
        gauges.filter_map(|it| Some((it.channel.clone()?, it.behind))).collect()
    }

    /// Unfinished messages, and those of them that are not meant to have replicas.
    pub(crate) fn backlog(&self) -> Backlog {
        self.0.lock().backlog
    }

    /// The unfinished messages in logs without replicas, except those of ephemeral channels.
    pub(crate) fn durable_without_replicas(&self) -> u64 {
        let measured = self.0.lock();
        let gauges = measured.queues.iter().map(|it| &it.gauge);
        let durable = gauges.filter(|it| it.channel.as_ref().is_none_or(|it| !it.is_ephemeral()));
        durable.map(|it| it.unreplicated).sum()
    }

    /// The channels whose consumers are at long jobs.
    pub(crate) fn with_long_jobs(&self, now: Moment) -> Vec<ChannelName> {
        let measured = self.0.lock();
        let busy = measured.queues.iter().filter(|it| it.has_long_job(now));
        busy.filter_map(|it| it.gauge.channel.clone()).collect()
    }

    /// Whether a channel has lately got dead letters other than the usual few rejections.
    pub(crate) fn has_alarming_letters(&self, channel: &str, now: Moment) -> bool {
        let measured = self.0.lock();
        let mut queues = measured.queues.iter();
        let found = queues.find(|it| it.gauge.channel.as_deref() == Some(channel));
        found.is_none_or(|it| it.trends.has_alarming_letters(now))
    }

    /// The channels that have consumers.
    pub(crate) fn consumed_channels(&self) -> Vec<ChannelName> {
        let measured = self.0.lock();
        let gauges = measured.queues.iter().map(|it| &it.gauge).filter(|it| it.consumers > 0);
        gauges.filter_map(|it| it.channel.clone()).collect()
    }

    /// The topic and its channels. A topic of dead letters stands for the channel that they are of.
    pub(crate) fn queues(&self, topic: &str, now: Now) -> Vec<Queue> {
        let measured = self.0.lock();
        let mut queues = Vec::from_iter(measured.queues.iter().map(|it| it.queue(topic, now)));
        if let (Some(letter), [own, ..]) = (&measured.letter, &mut queues[..]) {
            let topic = letter.topic.clone();
            let channel = letter.channel.clone();
            let dead = own.waiting;
            let oldest = age(letter.died, now);
            let dead_are_old = !measured.queues[0].trends.has_arrivals(now.mono);
            *own = Queue { topic, channel, dead, dead_are_old, oldest, ..Queue::default() };
        }
        queues
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { mono: Moment(seconds * 1_000_000_000), wall: seconds as i64 * 1_000_000_000 }
    }

    /// A channel with a consumer, whose messages were published at the start.
    fn gauge(received: u64, finished: u64) -> Gauge {
        let waiting = received - finished;
        Gauge { received, finished, waiting, consumers: 1, oldest: Some(0), ..Gauge::default() }
    }

    #[test]
    fn rates_are_right_at_once_after_a_quiet_hour_and_end_with_the_traffic() {
        let mut watched = Watched::new(gauge(0, 0), at(0).mono);
        for second in 1..=4 {
            watched = watched.update(gauge(52 * second, 12 * second), at(3_600 + second).mono);
        }
        let queue = watched.queue("t", at(3_604));
        assert_eq!((queue.rate_in, queue.rate_out, queue.growth), (52.0, 12.0, 40.0));
        assert_eq!((queue.oldest, queue.lag, queue.standstill), (3_604, 3, 0));
        for second in 5..=15 {
            watched = watched.update(gauge(208, 48), at(3_600 + second).mono);
        }
        assert!(watched.rates.is_still() && watched.rates.growth() == 0.0);
        assert_eq!(watched.queue("t", at(3_700)).standstill, 96);
    }

    #[test]
    fn what_has_expired_at_the_start_is_reported() {
        let watched = Watched::new(Gauge { expired: 20, ..gauge(0, 0) }, at(5).mono);
        assert_eq!(watched.queue("t", at(5)).expired, 20.0);
    }

    #[test]
    fn the_end_of_one_long_job_is_not_taken_for_a_job_each_second() {
        let held = || Gauge { in_flight: 1, waiting: 0, ..gauge(1, 0) };
        let mut watched = Watched::new(held(), at(0).mono).update(held(), at(20).mono);
        assert!(watched.has_long_job(at(80).mono));
        watched = watched.update(gauge(1, 1), at(90).mono);
        assert!(watched.has_long_job(at(91).mono), "the next job may be at another node");
        assert!(!watched.has_long_job(at(92).mono));
        let busy = Gauge { in_flight: 1, ..gauge(20, 10) };
        assert!(!watched.update(busy, at(93).mono).has_long_job(at(93).mono));
    }

    #[test]
    fn a_consumer_works_until_its_message_times_out() {
        let held = |retries| Gauge { in_flight: 1, retries, ..gauge(2, 0) };
        let mut watched = Watched::new(held(7), at(0).mono).update(held(7), at(1).mono);
        assert!(watched.queue("t", at(500)).working);
        watched = watched.update(held(8), at(600).mono);
        assert!(!watched.queue("t", at(601)).working);
    }
}
