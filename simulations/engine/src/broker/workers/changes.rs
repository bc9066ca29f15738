//! The rules W11 and W12, about cancellations and retries.

use std::time::Duration;

use super::WorkerLedger;
use crate::oracle::Rule;
use crate::outcome::Violation;
use crate::world::nanos;

pub(super) const STAYS_CANCELLED: Rule = Rule::new("W11", "stays-cancelled");
const RETRIED_ONCE: Rule = Rule::new("W12", "retried-once");

/// A node defers a ready job for less than this, for reasons of its own.
const OWN_DELAY_MAX: Duration = Duration::from_secs(6);

/// A job that a node has retried or cancelled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangedJob {
    number: u64,
    channel: u32,
    id: u64,
    attempts: u16,
    node: usize,
    at: u64,
}

impl ChangedJob {
    pub(crate) const fn new(
        (number, channel): (u64, u32),
        (id, attempts): (u64, u16),
        node: usize,
        at: u64,
    ) -> Self {
        Self { number, channel, id, attempts, node, at }
    }

    pub(crate) const fn number(self) -> u64 {
        self.number
    }

    pub(crate) const fn id(self) -> u64 {
        self.id
    }

    pub(crate) const fn node(self) -> usize {
        self.node
    }

    fn broken(self, rule: Rule, what: &str) -> Result<(), Violation> {
        Err(rule
            .broken(self.node, format!("channel=c{} message={} {what}", self.channel, self.number)))
    }
}

impl WorkerLedger {
    /// W12: notes that a node has ended the wait after a failure. `earlier` has what the same
    /// command has retried so far.
    pub(crate) fn retried(
        &mut self,
        retried: ChangedJob,
        earlier: &[ChangedJob],
    ) -> Result<(), Violation> {
        let Some(job) = self.jobs.get_mut(&(retried.number, retried.channel)) else {
            return Ok(());
        };
        job.events.push(retried.at);
        job.retried_id = Some(retried.id);
        if let Some(requeue) = job.histories.get_mut(&retried.id).and_then(|it| it.requeue.as_mut())
        {
            requeue.due = 0;
        }

        // A drain copies the messages without replicas, and a repeat takes the copies for new ones.
        let is_repeat = |it: &ChangedJob| {
            (it.number, it.id, it.node) == (retried.number, retried.id, retried.node)
                && it.attempts < retried.attempts
                // One request may find a job beside the copy that a replay has brought back.
                && it.at < retried.at
        };
        if earlier.iter().any(is_repeat) && !job.is_touched_by(&self.faults) {
            return retried.broken(RETRIED_ONCE, &format!("attempts={}", retried.attempts));
        }
        Ok(())
    }

    /// W12: checks that no retried job waits for its earlier delay. `deferral` gives the node that
    /// has deferred the message with some channel and id, and for how much longer.
    pub(crate) fn retries_hold(
        &self,
        deferral: impl Fn(u32, u64) -> Option<(usize, u64)>,
    ) -> Result<(), Violation> {
        for (&(number, channel), job) in &self.jobs {
            let Some(id) = job.retried_id else { continue };
            let is_touched = job.is_touched_by(&self.faults) || self.shared_ids.contains(&id);
            if !is_touched
                && let Some((node, left)) = deferral(channel, id)
                && left > nanos(OWN_DELAY_MAX)
            {
                let what =
                    format!("channel=c{channel} message={number} left={}ms", left / 1_000_000);
                return Err(RETRIED_ONCE.broken(node, what));
            }
        }
        Ok(())
    }

    /// Notes that a node has cancelled a job. It may still run until that is confirmed.
    pub(crate) fn cancelled(&mut self, cancelled: ChangedJob) {
        let job = self.jobs.entry((cancelled.number, cancelled.channel)).or_default();
        job.end(cancelled.at);
        job.events.push(cancelled.at);
    }

    /// W11: notes that the operator was told that a cancelled job is not going to run.
    pub(crate) fn confirmed(&mut self, cancelled: ChangedJob, now: u64) -> Result<(), Violation> {
        let ChangedJob { number, channel, id, node, at, .. } = cancelled;
        let published = self.messages[&number];
        let is_replayed = self.count_replays(number, channel) > 0;
        let job = self.jobs.entry((number, channel)).or_default();
        // The other side of a partition may have its own primary for this job.
        if job.events.iter().chain([&now]).any(|at| self.faults.is_partitioned(*at)) {
            return Ok(());
        }

        let history = job.histories.entry(id).or_default();
        history.cancelled_at = Some(at);
        let began_at = history.last.began_at;
        // A crash may take a FIN that the frozen replica has not got. The job then waits again.
        let is_fin_stored =
            history.finished_at.is_some_and(|at| !self.faults.is_just_before_crash(at));
        // A node that wakes up keeps the jobs of its workers, even those finished elsewhere.
        let is_duplicate = history.frozen_node == Some(node);
        // After an outage, only a node that is still down may know of that run.
        let has_run_elsewhere = is_fin_stored
            && !is_duplicate
            && self.faults.has_stood_still(node, began_at)
            && !self.faults.is_in_outage();
        // A frozen gateway may pass on a delivery that had timed out before the cancellation.
        let is_sent_later = self.pulled.get(&(number, channel)).is_some_and(|sent| *sent > at);
        // A frozen primary that wakes up is on its own side of a partition for a moment. No request
        // reaches the backlog of its paused topic, which it may resume in that time.
        let is_by_old_primary = self.faults.is_waking_up(at, began_at)
            && self.requests.may_pause(channel, published.sent_at);
        let has_run_later = began_at > at && is_sent_later && !is_by_old_primary;
        if (has_run_later || has_run_elsewhere) && !is_replayed {
            return cancelled.broken(STAYS_CANCELLED, "has-run=true");
        }
        Ok(())
    }
}
