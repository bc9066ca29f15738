//! The rules W6 to W8, about the jobs that workers are running. A fault excuses those of its time.

use std::time::Duration;

use grapevine_broker::{Rules, Scope};

use super::{Job, WorkerLedger};
use crate::broker::process::{Answer, Delivered};
use crate::oracle::Rule;
use crate::outcome::Violation;
use crate::world::nanos;

const KEEPS_JOB: Rule = Rule::new("W6", "keeps-its-job");
const COUNTS: Rule = Rule::new("W7", "running-jobs-count");
const OTHERS_GO_ON: Rule = Rule::new("W8", "ready-jobs-go-on");

/// The longest time for which a ready job may wait beside an idle worker.
pub(crate) const READY_WAIT_MAX: Duration = Duration::from_secs(3);

/// The share of a timeout that a worker surely has. The rest is for clocks and the network.
const SURE_SHARE: f64 = 0.8;

/// The node that a worker is connected to, and the number of that connection.
pub(crate) type Worker = (usize, u64);

/// A job whose worker is still connected, and has not answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunningJob {
    worker: Worker,
    channel: u32,
    key: u32,
    message: Delivered,
    began_at: u64,
    touched_at: u64,
    timeout: Duration,
}

impl RunningJob {
    pub(crate) const fn new(
        worker: Worker,
        (channel, key): (u32, u32),
        message: Delivered,
        now: u64,
        timeout: Duration,
    ) -> Self {
        Self { worker, channel, key, message, began_at: now, touched_at: now, timeout }
    }

    pub(super) const fn is(&self, (number, channel): (u64, u32), id: u64) -> bool {
        self.message.number == number && self.channel == channel && self.message.id == id
    }

    fn is_in_time(&self, now: u64) -> bool {
        now < self.touched_at + nanos(self.timeout.mul_f64(SURE_SHARE))
    }
}

impl WorkerLedger {
    /// Forgets the jobs that their workers may have lost by now.
    fn forget_lost_jobs(&mut self, now: u64) {
        let is_in_order = self.may_be_in_order();
        self.running.retain(|job| {
            job.is_in_time(now)
                && !self.faults.touch_any(job.began_at, now)
                && !self.requests.may_interrupt(job.channel, job.began_at, is_in_order)
                && !self.shared_ids.contains(&job.message.id)
        });
    }

    /// W6 and W7: checks a job that begins against those that are running.
    pub(crate) fn begin(&mut self, job: RunningJob) -> Result<(), Violation> {
        let is_shared = self.is_shared(job.message);
        self.forget_lost_jobs(job.began_at);
        let RunningJob { channel, message: Delivered { id, number, .. }, .. } = job;
        let others =
            Vec::from_iter(self.running.iter().copied().filter(|it| it.channel == channel));
        self.running.push(job);
        let broken = |rule: Rule, what: String| {
            Err(rule.broken(job.worker.0, format!("channel=c{channel} message={number} {what}")))
        };

        // A replay delivers each copy of a job.
        let is_replayed = self.count_replays(number, channel) > 0;
        let is_touched = |job: &Job| job.is_touched_by(&self.faults);
        let may_have_copy =
            is_replayed || is_shared || self.jobs.get(&(number, channel)).is_some_and(is_touched);
        if let Some(other) = others.iter().find(|it| it.is((number, channel), id) && !may_have_copy)
        {
            return broken(KEEPS_JOB, format!("runs-at={}", other.worker.0));
        }
        // With `scope = "node"` each node counts for itself, and a new policy spares running jobs.
        let [rules] = &self.policies[..] else { return Ok(()) };
        if rules.scope == Some(Scope::Node) {
            return Ok(());
        }
        if let Some(other) =
            others.iter().find(|it| rules.in_order == Some(true) && it.key == job.key)
        {
            return broken(COUNTS, format!("same-key={}", other.message.number));
        }
        if rules.max_in_flight.is_some_and(|max| others.len() as u64 >= max.into()) {
            return broken(COUNTS, format!("others={}", others.len()));
        }
        Ok(())
    }

    /// Notes an answer that a worker sends. If it is in time, W1 and W5 hold the nodes to it.
    pub(crate) fn sent_answer(&mut self, worker: Worker, id: u64, answer: Answer, now: u64) {
        self.forget_lost_jobs(now);
        let is_meant = |job: &RunningJob| job.worker == worker && job.message.id == id;
        let Some(index) = self.running.iter().position(is_meant) else { return };
        if matches!(answer, Answer::Touch) {
            self.running[index].touched_at = now;
        } else {
            let job = self.running.remove(index);
            self.answered((job.message.number, job.channel), id, answer, now);
        }
    }

    /// Whether the late FIN of another job with the same id may have ended this job's last run.
    pub(crate) fn may_have_taken_late_fin(&self, number: u64, channel: u32) -> bool {
        let Some(job) = self.jobs.get(&(number, channel)) else { return false };
        let Some(&pulled_at) = self.pulled.get(&(number, channel)) else { return false };
        let others = self.jobs.iter().filter(|((other, of), _)| *other != number && *of == channel);
        others.flat_map(|(_, other)| &other.histories).any(|(id, history)| {
            job.histories.contains_key(id)
                && history.last.began_at < pulled_at
                && history.finished_at.is_some_and(|at| pulled_at < at)
        })
    }

    /// Notes which jobs the workers of a node have when it freezes.
    pub(super) fn note_frozen_jobs(&mut self, node: usize) {
        for running in self.running.iter().filter(|it| it.worker.0 == node) {
            let job = self.jobs.entry((running.message.number, running.channel)).or_default();
            job.histories.entry(running.message.id).or_default().frozen_node = Some(node);
        }
    }

    /// Notes that connections of workers have ended.
    pub(crate) fn lose(&mut self, is_lost: impl Fn(Worker) -> bool) {
        self.running.retain(|job| !is_lost(job.worker));
    }

    /// W8: checks a channel with a worker at `node` that has been idle for [`READY_WAIT_MAX`].
    /// `deferred_id` gives the id of a message, if a node has deferred it.
    pub(crate) fn has_no_ready_job(
        &self,
        node: usize,
        channel: u32,
        now: u64,
        deferred_id: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), Violation> {
        let since = now.saturating_sub(nanos(READY_WAIT_MAX));
        let is_long = |job: &&RunningJob| job.began_at < since && job.is_in_time(now);
        let Some(long) = self.running.iter().find(is_long) else { return Ok(()) };
        let relates_jobs =
            |rules: &Rules| rules.in_order.is_some() || rules.max_in_flight.is_some();
        if self.faults.touch_any(since, now)
            || self.policies.iter().any(relates_jobs)
            || self.policies.iter().any(Rules::drops)
            || self.requests.may_pause(channel, since)
            || self.requests.may_interrupt(channel, since, false)
        {
            return Ok(());
        }
        for (&number, published) in &self.messages {
            let is_ready = published.last_stored_at.saturating_add(nanos(published.delay)) < since;
            // A job that was sent to a frozen gateway may have timed out there, and now back off.
            let pulled_at = self.pulled.get(&(number, channel));
            // A job waits while another one with its id runs.
            let is_of_other = |id| self.numbers.get(&id).is_some_and(|first| *first != number);
            if is_ready
                && !pulled_at.is_some_and(|at| self.faults.touch(*at))
                && !self.jobs.contains_key(&(number, channel))
                && !self.may_be_dropped_on_request(number, channel)
                && !deferred_id(number).is_some_and(is_of_other)
                && !self.pulled_ids.get(&number).copied().is_some_and(is_of_other)
            {
                let what =
                    format!("channel=c{channel} message={number} running={}", long.message.number);
                return Err(OTHERS_GO_ON.broken(node, what));
            }
        }
        Ok(())
    }
}
