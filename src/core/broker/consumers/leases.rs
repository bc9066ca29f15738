//! The leases of a channel's consumers. Each keeps a credit, as the message in flight did.

use std::time::Duration;

use grapevine_leases::{Deadlines, JobLease, Owner, WorkerLeases};
use grapevine_protocol::Moment;

use super::{ConsumerId, Consumers};
use crate::in_flight::InFlightEntry;
use crate::{Now, Wakes};

impl Consumers {
    /// Makes the lease for a delivery. Returns `None` if no consumer has the message.
    pub(crate) fn begin_lease(
        &mut self,
        entry: &InFlightEntry,
        timeout_max: Duration,
        now: Now,
    ) -> Option<JobLease> {
        let consumer = self.consumers.get(&entry.consumer)?;
        let id = entry.pending.id;
        let receipt = consumer.signal.receipt(id);
        // A message gets one lease at a time, so its age tells them apart. It also differs from
        // the age of another message with this id, which may move at the same moment.
        let age = now.wall.wrapping_sub(entry.pending.timestamp);
        let (serial, timeout) = receipt.unwrap_or((age as u32, consumer.msg_timeout));
        let deadlines = Deadlines::new(entry.deadline, entry.delivered_at + timeout_max, timeout);
        let is_direct = receipt.is_none() && consumer.worker_state.is_none();
        let owner = if is_direct { Owner::Here } else { Owner::Unknown };
        let lease = JobLease::new(id, serial, entry.pending.attempts(), deadlines)
            .with_timestamp(Some(entry.pending.timestamp))
            .with_owner(owner);

        // Any node takes the answer to a receipt.
        if receipt.is_none() {
            self.untold_leases.entry(entry.consumer).or_default().push(lease);
            self.change_leases(entry.consumer, |leases| leases.insert(lease));
        }
        Some(lease)
    }

    /// Changes the leases of a consumer, and its credit with them.
    pub(crate) fn change_leases<R>(
        &mut self,
        id: ConsumerId,
        change: impl FnOnce(&mut WorkerLeases) -> R,
    ) -> R {
        let mut leases = self.leases.remove(&id).unwrap_or_default();
        let result = change(&mut leases);
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.leased = leases.len() as u64;
        }
        if leases.is_empty() {
            self.untold_leases.remove(&id);
        } else {
            self.leases.insert(id, leases);
        }
        result
    }

    pub(crate) fn take_untold_leases(&mut self, id: ConsumerId) -> Vec<JobLease> {
        self.untold_leases.remove(&id).unwrap_or_default()
    }

    /// The consumers that have leases, each with their number.
    pub(crate) fn with_leases(&self) -> impl Iterator<Item = (ConsumerId, u64)> {
        self.leases.iter().map(|(&id, leases)| (id, leases.len() as u64))
    }

    /// The lease that a consumer has for the message with this id.
    pub(crate) fn lease(&self, consumer: ConsumerId, id: u64) -> Option<&JobLease> {
        self.leases.get(&consumer)?.get(id)
    }

    /// When the first lease times out.
    pub(crate) fn next_lease_deadline(&self) -> Moment {
        self.leases.values().filter_map(WorkerLeases::next_deadline).min().unwrap_or(Moment::MAX)
    }

    /// Frees the credits of the leases that have timed out.
    pub(crate) fn expire_leases(&mut self, now: Moment, wakes: &mut Wakes) {
        for (id, before) in Vec::from_iter(self.with_leases()) {
            self.change_leases(id, |leases| leases.expire(now));
            if let Some(consumer) = self.consumers.get(&id).filter(|it| it.leased < before) {
                wakes.push(&consumer.signal);
            }
        }
    }
}
