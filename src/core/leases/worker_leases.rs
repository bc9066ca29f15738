//! The leases of one connection.

use std::collections::BTreeMap;

use grapevine_protocol::Moment;

use crate::{Answer, Disconnect, JobLease, Outcome};

/// The running jobs of one worker whose messages may have moved, by id.
#[derive(Debug, Default)]
pub struct WorkerLeases(BTreeMap<u64, JobLease>);

impl WorkerLeases {
    /// The number of jobs.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the worker has no such job.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The lease for the message with this id.
    pub fn get(&self, id: u64) -> Option<&JobLease> {
        self.0.get(&id)
    }

    /// Adds a lease.
    pub fn insert(&mut self, lease: JobLease) {
        self.0.insert(lease.id(), lease);
    }

    /// Takes a lease out without ending it.
    pub fn remove(&mut self, id: u64) -> Option<JobLease> {
        self.0.remove(&id)
    }

    /// Takes the worker's answer. Returns the state that all nodes must get, or `None` if the
    /// worker has no lease for this message.
    pub fn answer(&mut self, id: u64, answer: Answer, now: Moment) -> Option<JobLease> {
        let mut lease = self.remove(id)?;
        lease.answer(answer, now);
        if lease.outcome().is_none() {
            self.insert(lease);
        }
        Some(lease)
    }

    /// Ends all leases, because the worker cannot answer any more. Returns their last states.
    pub fn lose(&mut self, why: Disconnect, now: Moment) -> Vec<JobLease> {
        let mut all = Vec::from_iter(std::mem::take(&mut self.0).into_values());
        for lease in &mut all {
            lease.answer(Answer::End(Outcome::Lost(why)), now);
        }
        all
    }

    /// Forgets the leases that have timed out. Their holders notice that themselves.
    pub fn expire(&mut self, now: Moment) {
        self.0.retain(|_, lease| lease.is_running(now));
    }

    /// When the first lease times out.
    pub fn next_deadline(&self) -> Option<Moment> {
        self.0.values().map(JobLease::deadline).min()
    }
}
