//! The publishers and workers of a run with `everything`. `requests` and `job_commands` have
//! its operator, and `limits` looks at its queues.

mod job_commands;
mod limits;
mod requests;

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_broker::DeadLetter;
use grapevine_replication::Leaving;

pub(crate) use self::job_commands::JobCommand;
use super::Result;
use crate::broker::observer::Place;
use crate::broker::policies::number;
use crate::broker::process::{Answer, Delivered};
use crate::broker::workers::{READY_WAIT_MAX, RunningJob, Worker};
use crate::broker::{ANSWER, Brokers, JOB, names};
use crate::outcome::Violation;
use crate::plan::Everything;
use crate::world::{World, nanos};

/// Share of the jobs that take long. Their workers touch them.
const LONG_SHARE: f64 = 0.03;

/// Average time of the other jobs.
const SHORT_SECONDS: f64 = 0.03;

/// Share of the requeues that ask for a delay.
const DELAY_SHARE: f64 = 0.5;

impl Brokers {
    /// The delay with which a message is published.
    pub(super) fn delay_of(&self, number: u64) -> Duration {
        let draw = self.rng.draw(&[JOB, number]);
        let is_deferred = self.workers.is_some() && draw.chance(2, self.plan.deferred);
        if is_deferred { self.plan.defer_max.mul_f64(draw.unit(3)) } else { Duration::ZERO }
    }

    /// Tells the workers' ledger of an answer, at the moment when its worker sends it.
    pub(super) fn note_sent_answer(&mut self, worker: Worker, id: u64, answer: Answer, now: u64) {
        if let Some(workers) = &mut self.workers {
            workers.sent_answer(worker, id, answer, now);
        }
    }

    /// Tells it that connections of workers have ended.
    pub(super) fn note_lost_workers(&mut self, is_lost: impl Fn(Worker) -> bool) {
        if let Some(workers) = &mut self.workers {
            workers.lose(is_lost);
        }
    }

    /// Tells the workers' ledger of a dead letter that a node has stored.
    pub(super) fn note_letter(&mut self, node: usize, letter: &DeadLetter, now: u64) -> Result {
        let job = number(&letter.message.body).zip(names::channel_number(&letter.channel));
        match self.workers.as_mut().zip(job) {
            Some((workers, job)) => workers.died(node, job, letter, now),
            None => Ok(()),
        }
    }
}

impl World<'_> {
    /// Lets a worker begin a job. Returns its answers, each with the time until it.
    pub(super) fn work_on_any_job(
        &self,
        b: &mut Brokers,
        worker: Worker,
        channel: u32,
        message: Delivered,
    ) -> Vec<(Duration, Answer)> {
        let gives_up = b.gives_up(worker, message);
        let crashes = b.crashes(worker, message, self.now);
        let Some(workers) = &mut b.workers else { return Vec::new() };
        let key = b.named.as_ref().map_or(0, |named| named.key_of(message.number));
        let job = RunningJob::new(worker, (channel, key), message, self.now, b.plan.msg_timeout);
        let begun = workers.begin(job);
        if let Err(violation) = begun.and(workers.delivered(worker.0, channel, message, self.now)) {
            b.broken_rule.get_or_insert(violation);
        }
        if gives_up {
            return vec![(Duration::ZERO, Answer::Finish)];
        }
        if crashes {
            workers.will_fail(channel, message);
            return Vec::new();
        }

        let draw = b.rng.draw(&[ANSWER, message.number, u64::from(channel), self.now]);
        let job_max = b.plan.everything.as_ref().map_or(Duration::ZERO, Everything::job_max);
        let work = match !self.is_healed && draw.chance(0, LONG_SHARE) {
            true => job_max.mul_f64(draw.unit(1)),
            false => Duration::from_secs_f64(draw.exponential(1, SHORT_SECONDS)),
        };
        let touches = (1..).map(|count| b.plan.msg_timeout / 2 * count).take_while(|at| *at < work);
        let mut answers = Vec::from_iter(touches.map(|at| (at, Answer::Touch)));

        // No job fails after the healing, so that all backoffs end within the run.
        let may_fail = self.plan.heal_at.is_none_or(|heal| self.now + nanos(work) < nanos(heal));
        if may_fail && draw.chance(2, b.plan.timeout) {
            workers.will_fail(channel, message);
        } else if may_fail && draw.chance(3, b.plan.requeue) {
            workers.will_fail(channel, message);
            let share = if draw.chance(4, DELAY_SHARE) { draw.unit(5) } else { 0.0 };
            answers.push((work, Answer::Requeue(b.plan.defer_max.mul_f64(share))));
        } else {
            answers.push((work, Answer::Finish));
        }
        answers
    }

    /// Checks W8 for the workers that have had no job for a while, and W12 for the retried jobs.
    pub(super) fn check_idle_workers(&self, b: &Brokers) -> Result {
        // A message may be only on the disk of a node that is away.
        let has_been_up = |index: usize| {
            let host = &b.hosts[index];
            self.nodes[index].is_up()
                && host.leaving != Leaving::Stops
                && host.up_since + nanos(2 * READY_WAIT_MAX) < self.now
        };
        let Some(workers) = b.workers.as_ref().filter(|_| (0..self.nodes.len()).all(has_been_up))
        else {
            return Ok(());
        };
        workers.retries_hold(|channel, id| self.deferral(b, channel, id))?;
        for (key, session) in b.gateways.sessions() {
            if session.idle_time(self.broker_now(key.gateway).mono) > READY_WAIT_MAX {
                let channel = b.clients.consumers[key.consumer as usize].channel;
                let deferred_id = |number| self.deferred_id(b, channel, number);
                workers.has_no_ready_job(key.gateway, channel, self.now, deferred_id)?;
            }
        }
        Ok(())
    }

    /// The jobs that break W4 at the end of a run, if all nodes are back.
    pub(super) fn lost_jobs(&self, b: &Brokers) -> Vec<(u64, Violation)> {
        let Some(workers) = b.workers.as_ref().filter(|_| self.has_caught_up(b)) else {
            return Vec::new();
        };
        let mut waiting = BTreeSet::new();
        for (index, host) in b.hosts.iter().enumerate() {
            let now = self.broker_now(index);
            for (place, numbers) in host.process.iter().flat_map(|it| it.unfinished(now)) {
                let channel = match place {
                    Place::Channel(channel) => Some(channel),
                    // A paused topic keeps it for all channels.
                    Place::Topic | Place::Disk => None,
                };
                waiting.extend(numbers.into_iter().map(|number| (number, channel)));
            }
        }
        workers.lost_jobs(|number, channel| {
            waiting.contains(&(number, Some(channel))) || waiting.contains(&(number, None))
        })
    }
}
