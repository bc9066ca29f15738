//! Keeps a job that crashes its worker from taking others with it, in a channel with
//! `max_attempts`.
//!
//! Any of the messages of a lost connection may have caused the loss. So the loss ends the last
//! attempt of a message only if the worker had no other one. To get there, such messages become
//! *suspects*, which are delivered alone: while a suspect is ready, each consumer gets one message
//! at a time, and a consumer that has a suspect gets no other message.
//!
//! A gateway's worker also has messages of other nodes. [`Pulled::is_isolated`] tells the gateway
//! to keep these away, and [`Signal::is_shared`] says whether it had any in the end.
//!
//! Being a suspect is not saved. After a restart or a failover, that costs one more crash.
//!
//! [`Pulled::is_isolated`]: crate::Pulled::is_isolated
//! [`Signal::is_shared`]: crate::Signal::is_shared

use super::Channel;
use crate::consumers::Consumer;
use crate::{ConsumerId, Now, Wakes};

/// The attempt from which on a message is delivered alone after a lost connection, unless its last
/// attempt comes sooner. One loss is usually a deployment, and should not slow the channel down.
const FIRST_ISOLATED_ATTEMPT: u16 = 3;

/// What the end of a connection says about the messages that it held.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Blame {
    /// The worker had this message alone.
    Certain,
    /// The worker had other messages too, or may have had.
    Possible,
    /// The node has closed the connection, because it stops.
    None,
}

impl Channel {
    /// Takes back a message whose connection has ended.
    pub(super) fn take_back_lost(&mut self, id: u64, from: ConsumerId, blame: Blame, now: Now) {
        let Ok(entry) = self.pending.owned(id, from) else { return };
        let message = &mut entry.pending;
        let mut is_failure = blame != Blame::None;
        if let Some(attempts_max) = self.rules.max_attempts
            && !mutant!(CrashEndsAllJobs)
        {
            if message.attempts >= attempts_max && blame != Blame::Certain {
                message.attempts = attempts_max - 1;
                is_failure = false;
            }
            let first_isolated = FIRST_ISOLATED_ATTEMPT.min(attempts_max);
            message.is_suspect = (first_isolated - 1..attempts_max).contains(&message.attempts);
        }

        if is_failure {
            self.pending.retry_later(id, from, &self.rules, now);
        } else {
            let _ = self.pending.give_back(id, from); // it was found above
        }
    }

    /// Whether the next redelivery is of a suspect. They come before all others.
    pub(super) fn has_ready_suspect(&self) -> bool {
        self.pending.first_ready().is_some_and(|message| message.is_suspect)
    }

    /// Whether a consumer may have only one message now.
    #[inline] // for each pull
    pub(super) fn isolates(&self, consumer: &Consumer) -> bool {
        // A consumer that polls stands for many workers.
        self.rules.max_attempts.is_some()
            && (self.has_ready_suspect() || consumer.has_suspect(self.pending.in_flight()))
            && !consumer.polls()
    }

    /// Whether consumers still take one message at a time for a suspect that is gone.
    pub(crate) fn is_isolation_over(&self) -> bool {
        self.has_isolated_all && !self.has_ready_suspect()
    }

    /// Wakes those consumers, which are in no wait queue while they have a message.
    pub(super) fn end_isolation(&mut self, wakes: &mut Wakes) {
        if self.is_isolation_over() {
            self.has_isolated_all = false;
            self.consumers.wake_isolated(wakes);
        }
    }
}
