//! A channel's two parts in a [lease](grapevine_leases): it holds messages that are running, and it
//! takes the answers of its own consumers. A move separates the two.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_leases::{Answer, Disconnect, JobLease, Outcome};
use grapevine_storage::LogId;

use super::Channel;
use crate::in_flight::{PendingMessage, Turn};
use crate::job::End;
use crate::{ConsumerId, Now, Unanswered, Wakes};

/// The side of the consumers.
impl Channel {
    /// Turns the deliveries from the selected logs into leases.
    pub(crate) fn lease_in_flight(
        &mut self,
        is_selected: impl Fn(LogId) -> bool,
        timeout_max: Duration,
        now: Now,
        wakes: &mut Wakes,
    ) {
        let mut entries = Vec::from_iter(self.pending.in_flight().sorted().into_iter().cloned());
        // A node that has taken a message over already would not hold it.
        entries.retain(|it| is_selected(it.pending.log_id) && !self.is_elsewhere(&it.pending));
        for entry in entries {
            let Some(lease) = self.consumers.begin_lease(&entry, timeout_max, now) else {
                continue; // it is being stored as a dead letter
            };
            // This is another copy of the message, whose lease the new one replaces.
            if let Some(copy) = self.pending.take_held(lease.id()) {
                self.defer(copy, now.after(Duration::ZERO));
            }
            let pending = self.pending.take(lease.id(), entry.consumer).expect("it is in flight");
            self.consumers.withdrawn(entry.consumer, self.pending.in_flight(), wakes);
            self.follow_lease(pending, &lease, now);
            self.next_due = self.next_due.min(lease.deadline());
            self.lease_reports.push(lease);
        }
    }

    /// Takes the answer to a message that is not in flight. The consumer may have its lease, or may
    /// have rejected it. Otherwise this returns `error`.
    #[cold]
    pub(super) fn answer_absent(
        &mut self,
        (consumer, id): (ConsumerId, u64),
        answer: Answer,
        error: Unanswered,
        now: Now,
    ) -> Result<(), Unanswered> {
        let lease = self.consumers.change_leases(consumer, |it| it.answer(id, answer, now.mono));
        self.lease_reports.extend(lease);
        match answer {
            _ if lease.is_some() => Ok(()),
            Answer::Touch(_) if self.consumers.has_rejected(consumer, id) => Ok(()),
            Answer::Touch(_) => Err(error),
            Answer::End(_) => self.consumers.answer_rejected(consumer, id, now).ok_or(error),
        }
    }

    /// Ends the leases of a consumer that cannot answer any more.
    pub(crate) fn lose_leases(&mut self, consumer: ConsumerId, why: Disconnect, now: Now) {
        let lost = self.consumers.change_leases(consumer, |leases| leases.lose(why, now.mono));
        self.lease_reports.extend(lost);
    }

    pub(crate) fn take_untold_leases(&mut self, consumer: ConsumerId) -> Vec<JobLease> {
        self.consumers.take_untold_leases(consumer)
    }

    pub(crate) fn leave_lease_to_gateway(&mut self, consumer: ConsumerId, id: u64) {
        self.consumers.change_leases(consumer, |leases| leases.remove(id));
    }

    pub(crate) fn take_lease_reports(&mut self) -> Vec<JobLease> {
        std::mem::take(&mut self.lease_reports)
    }
}

/// The side of the messages.
impl Channel {
    /// The number of messages that are in flight or held.
    pub(super) fn running(&self) -> usize {
        self.pending.in_flight().len() + self.pending.held_len()
    }

    /// Begins to hold the waiting messages of these leases. That visits all pending messages.
    pub(crate) fn hold(&mut self, leases: &[JobLease], now: Now) {
        mutant!(NextNodeIgnoresLeases, return);
        let is_new =
            |it: &&JobLease| it.is_in_force(now.mono) && self.pending.held(it.id()).is_none();
        let new = BTreeMap::from_iter(leases.iter().filter(is_new).map(|it| (it.id(), it)));
        if new.is_empty() {
            return;
        }
        // Of several copies, the running one has come as a deferred message, and these come last.
        let mut found = BTreeMap::new();
        for (slot, pending) in self.pending.iter() {
            // Another node may have given the same id to a job that no worker has seen. The answer
            // to the lease would finish that job.
            let is_meant = new.get(&pending.id).is_some_and(|it| {
                // A standalone gateway does not send the timestamp.
                let may_be_running = it.timestamp().is_some() || pending.has_run();
                let is_same = it.is_for(pending.id, pending.timestamp) && may_be_running;
                (is_same || mutant!(LeaseMatchesAnyTimestamp))
                    && pending.attempts() <= it.attempts()
            });
            if is_meant && !slot.is_in_flight() {
                found.insert(pending.id, pending.location());
            }
        }
        let locations = BTreeSet::from_iter(found.into_values());
        for pending in self.pending.take_waiting(|it| locations.contains(&it.location())) {
            let lease = new[&pending.id];
            self.hold_one(pending, lease, now);
        }
    }

    fn hold_one(&mut self, pending: PendingMessage, lease: &JobLease, now: Now) {
        // A last attempt counts only once it has failed, as for a message in flight.
        let running = pending.job.unwrap_or_default().at_attempt(lease.attempts());
        let job = Some(running.interrupted(self.rules.max_attempts));
        let held = PendingMessage { job, is_held: true, turn: Turn::Has, ..pending };
        self.defer(held, now.after(lease.held_until().since(now.mono)));
        self.is_dirty = true;
    }

    /// Applies the state of a lease to its message, if that is held here. Returns its log.
    pub(crate) fn apply_lease(&mut self, lease: &JobLease, now: Now) -> Option<LogId> {
        // The lease of another job with the same id may have replaced that of the held one, which
        // then comes again at its deadline.
        self.pending.held(lease.id()).filter(|held| {
            lease.is_for(held.id, held.timestamp) || mutant!(LeaseMatchesAnyTimestamp)
        })?;
        let pending = self.pending.take_held(lease.id())?;
        let log_id = pending.log_id;
        self.follow_lease(pending, lease, now);
        Some(log_id)
    }

    fn follow_lease(&mut self, mut pending: PendingMessage, lease: &JobLease, now: Now) {
        let Some(outcome) = lease.outcome() else { return self.hold_one(pending, lease, now) };
        self.is_dirty = true;
        let end = match outcome {
            Outcome::Finished => return self.count_finished(&pending, now),
            Outcome::Requeued(delay) => {
                self.counters.requeues += 1;
                End::Requeued(delay)
            }
            Outcome::Unseen => End::Recalled,
            Outcome::Lost(why) => End::Lost(why, lease.timeout()),
        };
        pending.job = Some(pending.job.unwrap_or_default().at_attempt(lease.attempts()));
        self.end_lease(pending, end, now);
    }

    fn end_lease(&mut self, pending: PendingMessage, end: End, now: Now) {
        let (job, delay) = pending.job.unwrap_or_default().settle(pending.id, end, &self.rules);
        // As a deferred message it keeps its key's turn.
        self.defer(PendingMessage { job: Some(job), ..pending }, now.after(delay));
    }

    /// Lets the leases time out that are due, on both sides. Returns the number of freed places.
    pub(super) fn expire_leases(&mut self, now: Now, wakes: &mut Wakes) -> u64 {
        self.consumers.expire_leases(now.mono, wakes);
        let ids = self.pending.held_too_long(now.mono);
        for &id in &ids {
            if let Some(pending) = self.pending.take_held(id) {
                self.end_lease(pending, End::LeaseExpired, now);
            }
        }
        ids.len() as u64
    }
}
