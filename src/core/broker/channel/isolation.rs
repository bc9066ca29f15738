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
//! A worker with several connections can run one suspect on each. Its crash may then end the last
//! attempt of a good job, which becomes a dead letter.
//!
//! A worker that has sent CLS has not crashed. Crashes are not saved, so a restart or a failover
//! costs up to two more.
//!
//! [`Pulled::is_isolated`]: crate::Pulled::is_isolated

use grapevine_leases::Disconnect;

use super::Channel;
use crate::consumers::Consumer;
use crate::{ConsumerId, Wakes, WorkerState};

/// Why the connection of a consumer has ended.
pub(super) const fn disconnect_of(consumer: &Consumer) -> Disconnect {
    match consumer.worker_state() {
        Some(state) => state.disconnect(),
        None if consumer.has_one_message() => Disconnect::WorkerWithOne,
        None => Disconnect::WorkerWithSeveral,
    }
}

impl Channel {
    pub(crate) fn set_worker_state(&mut self, consumer: ConsumerId, state: WorkerState) {
        self.consumers.set_worker_state(consumer, state);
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
