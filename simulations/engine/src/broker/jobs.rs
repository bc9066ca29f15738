//! What has happened to failing jobs and throttled channels, and the rules J1, J3 and J4.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use grapevine_broker::{Backoff, Now, Rate};
use grapevine_protocol::Moment;

use super::process::Delivered;
use super::{LocalTopic, Subscription};
use crate::oracle::Rule;
use crate::outcome::Violation;

const BACKS_OFF: Rule = Rule::new("J1", "backs-off");
pub(crate) const REJECTED: Rule = Rule::new("J2", "rejected");
pub(crate) const DIES_ALONE: Rule = Rule::new("J3", "dies-alone");
pub(crate) const WITHIN_LIMITS: Rule = Rule::new("J4", "within-limits");
pub(crate) const USES_LIMITS: Rule = Rule::new("J5", "uses-limits");

/// What the manual allows beyond a rate, for a late timer.
pub(crate) const RATE_SLACK: Duration = Duration::from_millis(10);

/// The most deliveries over which a rate is checked.
const WINDOW_MAX: usize = 64;

/// The number of a message, and a channel.
type Job = (u64, u32);

/// The last delivery of a job.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    to: Subscription,
    attempts: u16,
    /// When it has failed, or else when it times out, by the clocks of its node.
    fails_at: Now,
    state: State,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    InFlight,
    /// Another job has crashed its worker, and the node has yet to notice.
    BesideCrash,
    /// The node has noticed that before the timeout.
    LostInCrash,
    /// Its worker has requeued it at this time (ns of the run).
    Requeued {
        at: u64,
    },
}

/// The failing jobs and the throttled channels of a run.
#[derive(Debug, Default)]
pub(crate) struct JobLedger {
    attempts: BTreeMap<Job, Attempt>,
    /// When each job has crashed a worker (ns of the run).
    crashes: BTreeMap<Job, Vec<u64>>,
    /// The times of the last deliveries of each channel, the newest first.
    deliveries: BTreeMap<(LocalTopic, u32), VecDeque<Moment>>,
}

fn later(now: Now, time: Duration) -> Now {
    Now { mono: now.mono + time, wall: now.wall.saturating_add(time.as_nanos() as i64) }
}

impl JobLedger {
    /// J1: checks that a message has waited for its backoff.
    pub(crate) fn has_backed_off(
        &self,
        to: Subscription,
        message: Delivered,
        backoff: Backoff,
        now: Now,
        continuity: Continuity,
    ) -> Result<(), Violation> {
        let last = self.attempts.get(&(message.number, to.channel));
        // A return that has cost no attempt is not delayed.
        let Some(last) = last.filter(|last| last.attempts + 1 == message.attempts) else {
            return Ok(());
        };
        let delay = backoff.least_delay(last.attempts);
        let due = later(last.fails_at, delay);
        let early = match (continuity, last.state) {
            (Continuity::SameProcess, _) if last.to.node == to.node => due.mono.since(now.mono),
            (Continuity::Planned { now: run }, State::Requeued { at }) => {
                // Clocks differ and drift, and a delay ends as soon as either of two says so.
                let by_wall = Duration::from_nanos(due.wall.saturating_sub(now.wall).max(0) as u64);
                by_wall.min((delay * 9 / 10).saturating_sub(Duration::from_nanos(run - at)))
            }
            _ => Duration::ZERO,
        };
        if early.is_zero() {
            return Ok(());
        }
        let what = format!("channel=c{} message={} early={early:?}", to.channel, message.number);
        Err(BACKS_OFF.broken(to.node, what))
    }

    pub(crate) fn delivered(
        &mut self,
        to: Subscription,
        message: Delivered,
        now: Now,
        timeout: Duration,
    ) {
        let fails_at = later(now, timeout);
        let attempt = Attempt { to, attempts: message.attempts, fails_at, state: State::InFlight };
        self.attempts.insert((message.number, to.channel), attempt);
    }

    /// Notes a TOUCH that a node has taken.
    pub(crate) fn touched(&mut self, from: Subscription, number: u64, now: Now, timeout: Duration) {
        if let Some(attempt) = self.attempt_at(from, number) {
            attempt.fails_at = later(now, timeout);
        }
    }

    /// Notes a REQ that a node has taken. `at`: ns of the run.
    pub(crate) fn requeued(&mut self, from: Subscription, number: u64, now: Now, at: u64) {
        if let Some(attempt) = self.attempt_at(from, number) {
            attempt.fails_at = now;
            attempt.state = State::Requeued { at };
        }
    }

    fn attempt_at(&mut self, conn: Subscription, number: u64) -> Option<&mut Attempt> {
        self.attempts.get_mut(&(number, conn.channel)).filter(|attempt| attempt.to == conn)
    }

    /// Forgets the last delivery of a job.
    pub(crate) fn forget(&mut self, number: u64, channel: u32) {
        self.attempts.remove(&(number, channel));
    }

    /// Notes that a job crashes the worker with these connections.
    pub(crate) fn crashed(&mut self, number: u64, channel: u32, conns: &[Subscription], now: u64) {
        for (&(other, _), attempt) in &mut self.attempts {
            if other != number && attempt.state == State::InFlight && conns.contains(&attempt.to) {
                attempt.state = State::BesideCrash;
            }
        }
        self.crashes.entry((number, channel)).or_default().push(now);
    }

    /// How often a job has crashed a worker from this time on.
    pub(crate) fn crashes_since(&self, number: u64, channel: u32, since: u64) -> usize {
        self.crashes
            .get(&(number, channel))
            .into_iter()
            .flatten()
            .filter(|at| **at >= since)
            .count()
    }

    /// Forgets the deliveries of a connection whose gateway stops. That is no failure of its jobs.
    pub(crate) fn dismissed(&mut self, conn: Subscription) {
        self.attempts.retain(|_, it| it.to != conn || matches!(it.state, State::Requeued { .. }));
    }

    /// Notes that a node has lost a connection.
    pub(crate) fn hung_up(&mut self, conn: Subscription, now: Now) {
        let of_conn = self.attempts.values_mut().filter(|attempt| attempt.to == conn);
        for attempt in of_conn.filter(|attempt| attempt.fails_at.mono > now.mono) {
            attempt.fails_at = now;
            if attempt.state == State::BesideCrash {
                attempt.state = State::LostInCrash;
            }
        }
    }

    /// Whether the last delivery of a job has ended because another job crashed its worker.
    pub(crate) fn was_lost_in_crash(&self, number: u64, channel: u32) -> bool {
        self.attempts.get(&(number, channel)).is_some_and(|it| it.state == State::LostInCrash)
    }

    /// J4: checks that one more delivery keeps a channel within its rate, and notes it.
    pub(crate) fn keeps_rate(
        &mut self,
        to: Subscription,
        rate: Rate,
        now: Moment,
    ) -> Result<(), Violation> {
        let times = self.deliveries.entry((to.local_topic(), to.channel)).or_default();
        for (more, earlier) in (1..).zip(&*times) {
            let time = now.since(*earlier);
            if rate.interval() * more > time + RATE_SLACK {
                let what = format!("channel=c{} deliveries={} in={time:?}", to.channel, more + 1);
                return Err(WITHIN_LIMITS.broken(to.node, what));
            }
        }
        times.push_front(now);
        times.truncate(WINDOW_MAX);
        Ok(())
    }

    pub(crate) fn last_delivery(&self, at: LocalTopic, channel: u32) -> Option<Moment> {
        self.deliveries.get(&(at, channel))?.front().copied()
    }

    /// A new channel has made no deliveries, even if a deleted one had its name.
    pub(crate) fn channel_created(&mut self, at: LocalTopic, channel: u32) {
        self.deliveries.remove(&(at, channel));
    }

    /// Forgets what a process has not saved. The next one has another monotonic clock.
    pub(crate) fn process_ended(&mut self, node: usize) {
        self.deliveries.retain(|(at, _), _| at.node != node);
        self.attempts.retain(|_, it| {
            it.to.node != node || matches!(it.state, State::Requeued { .. } | State::LostInCrash)
        });
    }
}

/// Why a node must know of the last failure of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Continuity {
    /// Its process has had the message since it last delivered it.
    SameProcess,
    /// Nothing has happened in the run but clean stops and starts. `now`: ns of the run.
    Planned { now: u64 },
}
