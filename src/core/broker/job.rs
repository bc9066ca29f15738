//! What a channel knows about a message that has run, and what the end of a delivery does to that.
//!
//! A record is finished, has a [`Job`], or is new. Whether it may be dropped does not depend on its
//! job, so a lost job costs only an early or an extra run.

use std::time::Duration;

use grapevine_leases::Disconnect;

use crate::{Backoff, Rules};

/// The number of lost workers after which a message is delivered alone, unless its last attempt
/// comes sooner. One loss is usually a deployment, and should not slow a worker down.
const CRASHES_BEFORE_ISOLATION: u8 = 2;

/// The deliveries of an unfinished message so far.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Job {
    /// The number of deliveries, including one that is under way. It wraps like nsqd's.
    attempts: u16,
    /// How often in a row its worker was lost while it ran. This is not stored.
    crashes: u8,
    /// Whether it may have crashed a worker, and is therefore delivered alone.
    is_suspect: bool,
}

/// How a delivery has ended without finishing its message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum End {
    /// The worker has asked for another attempt, after this delay.
    Requeued(Duration),
    /// The worker has not answered in time.
    TimedOut,
    /// The message was taken back, or has never reached a worker.
    Recalled,
    /// Nothing was heard of its lease in time.
    LeaseExpired,
    /// The worker's connection has ended. It had this `msg_timeout`.
    Lost(Disconnect, Duration),
}

impl Job {
    /// A job as a file or another node has it.
    pub(crate) const fn with_attempts(attempts: u16) -> Self {
        Self { attempts, crashes: 0, is_suspect: false }
    }

    pub(crate) const fn attempts(self) -> u16 {
        self.attempts
    }

    pub(crate) const fn is_suspect(self) -> bool {
        self.is_suspect
    }

    /// The job during its next delivery.
    pub(crate) const fn delivered(self) -> Self {
        self.at_attempt(self.attempts.wrapping_add(1))
    }

    /// The job during the delivery with this number.
    pub(crate) const fn at_attempt(self, attempts: u16) -> Self {
        Self { attempts, ..self }
    }

    /// The job once nothing says that it crashes workers.
    pub(crate) const fn without_suspicion(self) -> Self {
        Self::with_attempts(self.attempts)
    }

    /// The job after a delivery that has not failed. That is how a running job is stored: if its
    /// last attempt counted, a restart would make a dead letter of a good job.
    pub(crate) fn interrupted(self, attempts_max: Option<u16>) -> Self {
        let attempts = attempts_max.map_or(self.attempts, |max| self.attempts.min(max - 1));
        self.at_attempt(attempts)
    }

    /// Decides what the `end` of a delivery of the message `id` means. Returns the job, and how
    /// long it waits. Connections, leases and replays all come here.
    pub(crate) fn settle(self, id: u64, end: End, rules: &Rules) -> (Self, Duration) {
        let backoff = |job: Self| rules.backoff_after(id, job.attempts);
        match end {
            // No attempt follows, so a delay would only keep the job from the dead letters.
            End::Requeued(_) if rules.is_last_attempt(self.attempts) => {
                (self.without_suspicion(), Duration::ZERO)
            }
            End::Requeued(delay) => (self.without_suspicion(), delay.max(backoff(self))),
            End::TimedOut | End::Lost(..) if mutant!(BackoffOnlyAfterRequeue) => {
                (self.without_suspicion(), Duration::ZERO)
            }
            End::TimedOut => (self.without_suspicion(), backoff(self)),
            End::Recalled => (self.at_attempt(self.attempts.saturating_sub(1)), Duration::ZERO),
            End::LeaseExpired => {
                // Its answer may have been lost with a node, so this does not end its last attempt.
                let job = self.interrupted(rules.max_attempts);
                (job, backoff(job))
            }
            End::Lost(Disconnect::WorkerWithOne | Disconnect::WorkerWithSeveral, timeout)
                if rules.uses_lost_delays() =>
            {
                (self, Backoff::after_lost_worker(timeout).delay(id, self.attempts))
            }
            End::Lost(why, _) => {
                let (job, has_failed) = self.lost(why, rules);
                (job, if has_failed { backoff(job) } else { Duration::ZERO })
            }
        }
    }

    /// The job after the end of its connection, and whether its attempt has failed.
    fn lost(mut self, why: Disconnect, rules: &Rules) -> (Self, bool) {
        let mut has_failed = why != Disconnect::Stop;
        let Some(attempts_max) = rules.max_attempts.filter(|_| !mutant!(CrashEndsAllJobs)) else {
            return (self, has_failed);
        };

        // Any job of a worker may have crashed it. Only one that it had alone dies of that.
        if self.attempts >= attempts_max && why != Disconnect::WorkerWithOne {
            self = self.interrupted(rules.max_attempts);
            has_failed = false;
        }

        if matches!(why, Disconnect::WorkerWithOne | Disconnect::WorkerWithSeveral) {
            self.crashes = self.crashes.saturating_add(1);
            self.is_suspect = match attempts_max.saturating_sub(self.attempts) {
                0 => false,
                // Beside other jobs, its last attempt would be repeated for ever.
                1 => true,
                _ => self.crashes >= CRASHES_BEFORE_ISOLATION,
            };
        }
        (self, has_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge_tests::MINUTE;

    #[test]
    fn only_a_failure_of_the_job_itself_ends_its_last_attempt() {
        let rules = Rules { max_attempts: Some(3), ..Rules::default() };
        for (end, attempts) in [
            (End::Requeued(Duration::from_secs(60)), 3),
            (End::TimedOut, 3),
            (End::Lost(Disconnect::WorkerWithOne, MINUTE), 3),
            (End::Lost(Disconnect::WorkerWithSeveral, MINUTE), 2),
            (End::Lost(Disconnect::Stop, MINUTE), 2),
            (End::LeaseExpired, 2),
            (End::Recalled, 2),
        ] {
            let (job, delay) = Job::with_attempts(3).settle(1, end, &rules);
            assert_eq!((job.attempts(), delay), (attempts, Duration::ZERO), "{end:?}");
        }
    }

    /// The whole minutes that a message waits after each of its first five deliveries.
    fn minutes_after(end: End, rules: &Rules) -> Vec<u64> {
        let delay = |attempts| Job::with_attempts(attempts).settle(1, end, rules).1;
        (1..=5).map(|attempts| delay(attempts).as_secs() / 60).collect()
    }

    #[test]
    fn a_crash_loop_brings_no_sixth_delivery_within_five_minutes() {
        for why in [Disconnect::WorkerWithOne, Disconnect::WorkerWithSeveral] {
            assert_eq!(minutes_after(End::Lost(why, MINUTE), &Rules::default()), [0, 0, 1, 2, 2]);
        }
    }

    #[test]
    fn a_short_timeout_shortens_those_delays_and_a_long_one_does_not_lengthen_them() {
        let after = |timeout| End::Lost(Disconnect::WorkerWithSeveral, timeout);
        assert_eq!(minutes_after(after(15 * MINUTE), &Rules::default()), [0, 0, 1, 2, 2]);

        let end = after(Duration::from_secs(1));
        let delay = |attempts| Job::with_attempts(attempts).settle(1, end, &Rules::default()).1;
        assert_eq!([1, 2, 3, 4, 5].map(|attempts| delay(attempts).as_secs()), [0, 0, 1, 2, 2]);
    }

    #[test]
    fn a_stop_a_lost_gateway_and_a_policy_return_messages_without_those_delays() {
        for why in [Disconnect::Stop, Disconnect::Gateway] {
            assert_eq!(minutes_after(End::Lost(why, MINUTE), &Rules::default()), [0; 5]);
        }
        let with_backoff = Rules { backoff: Backoff::new(&[Duration::ZERO]), ..Rules::default() };
        let with_limit = Rules { max_attempts: Some(9), ..Rules::default() };
        for rules in [with_backoff, with_limit] {
            assert_eq!(minutes_after(End::Lost(Disconnect::WorkerWithOne, MINUTE), &rules), [0; 5]);
        }
    }
}
