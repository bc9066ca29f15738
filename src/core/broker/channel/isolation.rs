//! Keeps a job that crashes its worker from taking others with it, in a channel with
//! `max_attempts`.
//!
//! Any of the messages of a lost connection may have caused the loss. So the loss ends the last
//! attempt of a message only if the worker had no other one. To get there, such messages become
//! *suspects*, which are delivered alone. They go to a few consumers, the *canaries*, which get one
//! message at a time meanwhile. The other consumers go on at full speed.
//!
//! A gateway's worker also has messages of other nodes. [`Pulled::is_isolated`] tells the gateway
//! to keep these away, and its [`WorkerState`] says whether the worker had any in the end.
//!
//! Being a suspect is not saved. After a restart or a failover, that costs one more crash.
//!
//! [`Pulled::is_isolated`]: crate::Pulled::is_isolated

use super::Channel;
use crate::consumers::Consumer;
use crate::{ConsumerId, Now, Wakes, WorkerState};

/// The attempt from which on a message is delivered alone after a lost connection, unless its last
/// attempt comes sooner. One loss is usually a deployment, and should not slow a worker down.
const FIRST_ISOLATED_ATTEMPT: u16 = 3;

/// Why a connection has ended, as far as that concerns its messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Disconnect {
    /// The worker is gone, and it had one message.
    WorkerWithOne,
    /// The worker is gone, and it had several.
    WorkerWithSeveral,
    /// The gateway is gone without a word about its worker.
    Gateway,
    /// This node or the gateway stops.
    Stop,
}

impl Disconnect {
    pub(super) const fn of(consumer: &Consumer) -> Self {
        match consumer.worker_state() {
            None if consumer.has_one_message() => Self::WorkerWithOne,
            Some(WorkerState::LostWithOne) => Self::WorkerWithOne,
            None | Some(WorkerState::Lost) => Self::WorkerWithSeveral,
            Some(WorkerState::Ready { .. } | WorkerState::NotReady) => Self::Gateway,
            Some(WorkerState::Dismissed) => Self::Stop,
        }
    }
}

impl Channel {
    pub(crate) fn set_worker_state(&mut self, consumer: ConsumerId, state: WorkerState) {
        self.consumers.set_worker_state(consumer, state);
    }

    /// Takes back a message whose connection has ended.
    pub(super) fn take_back_lost(&mut self, id: u64, from: ConsumerId, why: Disconnect, now: Now) {
        let Ok(entry) = self.pending.owned(id, from) else { return };
        let message = &mut entry.pending;
        let mut is_failure = why != Disconnect::Stop;
        if let Some(attempts_max) = self.rules.max_attempts
            && !mutant!(CrashEndsAllJobs)
        {
            if message.attempts >= attempts_max && why != Disconnect::WorkerWithOne {
                message.attempts = attempts_max - 1;
                is_failure = false;
            }
            if matches!(why, Disconnect::WorkerWithOne | Disconnect::WorkerWithSeveral) {
                let first_isolated = FIRST_ISOLATED_ATTEMPT.min(attempts_max);
                message.is_suspect = (first_isolated - 1..attempts_max).contains(&message.attempts);
            }
        }

        if is_failure {
            self.pending.retry_later(id, from, &self.rules, now);
        } else {
            let _ = self.pending.give_back(id, from); // it was found above
        }
    }

    /// Whether a consumer may have only one message now.
    #[inline] // for each pull
    pub(super) fn isolates(&self, consumer: &Consumer) -> bool {
        let is_next = consumer.is_canary() && self.pending.suspects_len() > 0;
        // A consumer that polls stands for many workers.
        (is_next || consumer.has_suspect(self.pending.in_flight())) && !consumer.polls()
    }

    /// The number of messages that this consumer can get now.
    pub(super) fn waiting_for(&self, consumer: ConsumerId) -> u64 {
        if self.consumers.is_canary(consumer) { self.waiting() } else { self.waiting_for_any() }
    }

    /// The number of messages that any consumer can get now.
    pub(super) fn waiting_for_any(&self) -> u64 {
        self.deliverable().saturating_sub(self.pending.suspects_len() as u64).min(self.allowance())
    }

    /// Whether the canaries must be chosen anew, or are no longer needed.
    #[inline] // for each publish
    pub(crate) fn has_outdated_canaries(&self) -> bool {
        self.consumers.are_canaries_outdated(self.pending.suspects_len() > 0)
    }

    #[inline] // for each publish
    pub(super) fn review_canaries(&mut self, wakes: &mut Wakes) {
        if self.has_outdated_canaries() {
            self.consumers.choose_canaries(self.pending.suspects_len() > 0, wakes);
        }
    }
}
