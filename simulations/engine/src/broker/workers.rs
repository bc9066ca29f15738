//! Follows each job across all nodes, for the rules W1 to W5. `running` has W6 to W8,
//! `limits` W9 and W10, and `changes` W11 and W12.
//!
//! This ledger knows only what clients saw and what operators asked for. It never looks into a
//! node, so a node that forgets something cannot make the ledger forget it too. All times are ns of
//! the run.

mod changes;
mod faults;
mod limits;
mod requests;
mod running;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_broker::{DeadLetter, DeadReason, Rules};

pub(crate) use self::changes::ChangedJob;
use self::changes::STAYS_CANCELLED;
use self::faults::Faults;
pub(crate) use self::faults::RECOVERY_TIME;
pub(crate) use self::limits::{Publishing, QueueSample};
pub(crate) use self::requests::Effect;
use self::requests::Requests;
pub(crate) use self::running::{READY_WAIT_MAX, RunningJob, Worker};
use super::process::{Answer, Delivered};
use super::requests::SKEW_NS_MAX;
use crate::oracle::Rule;
use crate::outcome::Violation;
use crate::world::nanos;

const NOT_EARLY: Rule = Rule::new("W1", "waits-its-time");
const ATTEMPTS_GROW: Rule = Rule::new("W2", "attempts-grow");
const DIES_OF_FAILURES: Rule = Rule::new("W3", "dies-of-failures");
const ENDS: Rule = Rule::new("W4", "job-ends");
const STAYS_FINISHED: Rule = Rule::new("W5", "stays-finished");

/// A message as its publisher knows it.
#[derive(Clone, Copy, Debug)]
struct Published {
    sent_at: u64,
    delay: Duration,
    /// The time of its `OK`, or of its last return from the dead letters. `u64::MAX`: no `OK` yet.
    last_stored_at: u64,
    /// When a node has last made a record of it. A publish that was given up may be stored late.
    last_record_at: u64,
    /// When a primary that was delivering already has last got its record from another node.
    reached_primary_at: Option<u64>,
}

/// One message in one channel.
#[derive(Debug, Default)]
struct Job {
    /// By message id. A publisher's retry and a returned dead letter have new ones.
    histories: BTreeMap<u64, History>,
    /// Whether a worker has done it, or it is a dead letter.
    has_ended: bool,
    /// When it has first ended in any way.
    first_ended_at: Option<u64>,
    returned_at: Option<u64>,
    /// The ids that its returns from the dead letters have given it.
    returned_ids: Vec<u64>,
    /// When nodes have accepted its REQs, each with the id of the message.
    requeues: Vec<(u64, u64)>,
    /// Its id, if no delivery has followed its last retry.
    retried_id: Option<u64>,
    /// When it was delivered, answered, retried, cancelled, made a dead letter, or compacted.
    events: Vec<u64>,
}

impl Job {
    fn end(&mut self, now: u64) {
        self.has_ended = true;
        self.first_ended_at.get_or_insert(now);
    }

    /// Whether a fault may have lost what happened to this job, or have left a second copy of it.
    fn is_touched_by(&self, faults: &Faults) -> bool {
        self.events.iter().any(|at| faults.touch(*at))
    }
}

/// The deliveries of a job under one id.
#[derive(Clone, Copy, Debug, Default)]
struct History {
    last: Run,
    requeue: Option<Requeue>,
    /// When a worker has last sent a FIN that counts.
    finished_at: Option<u64>,
    /// The runs that have ended with such a FIN, and when the last of them began.
    finishes: usize,
    last_finished_run: Option<u64>,
    /// When it was cancelled, if an operator was told so.
    cancelled_at: Option<u64>,
    /// Whether any worker has failed at it, or is going to.
    has_failed: bool,
    /// The node that has last frozen while one of its workers ran the job.
    frozen_node: Option<usize>,
}

/// One delivery.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    began_at: u64,
    attempts: u16,
}

/// A REQ that a node has accepted.
#[derive(Clone, Copy, Debug)]
struct Requeue {
    of: Run,
    due: u64,
}

/// The time between two rounds, in which a compaction cannot end.
const ROUND: Duration = Duration::from_secs(1);

/// The jobs of a run with `everything`.
#[derive(Debug)]
pub(crate) struct WorkerLedger {
    channels: u32,
    /// The rules that operators have set so far. A node may follow any of them.
    policies: Vec<Rules>,
    /// When nodes have counted messages as dropped by a policy, and in which channel.
    drops: Vec<(u64, Option<u32>)>,
    messages: BTreeMap<u64, Published>,
    jobs: BTreeMap<(u64, u32), Job>,
    running: Vec<RunningJob>,
    letters: Vec<DeadLetter>,
    requests: Requests,
    faults: Faults,
    /// When a node has last handed each job to a connection. A gateway may send it back unseen.
    pulled: BTreeMap<(u64, u32), u64>,
    /// The id with which that last happened, by the number of the message.
    pulled_ids: BTreeMap<u64, u64>,
    /// The message that was first delivered with each id, and the ids that several messages have.
    numbers: BTreeMap<u64, u64>,
    shared_ids: BTreeSet<u64>,
    /// The messages of each node's last compaction.
    compactions: BTreeMap<usize, Vec<u64>>,
}

impl WorkerLedger {
    pub(crate) fn new(channels: u32, rules: Rules) -> Self {
        Self {
            channels,
            policies: vec![rules],
            drops: Vec::new(),
            messages: BTreeMap::new(),
            jobs: BTreeMap::new(),
            running: Vec::new(),
            letters: Vec::new(),
            requests: Requests::default(),
            faults: Faults::default(),
            pulled: BTreeMap::new(),
            pulled_ids: BTreeMap::new(),
            numbers: BTreeMap::new(),
            shared_ids: BTreeSet::new(),
            compactions: BTreeMap::new(),
        }
    }

    pub(crate) fn sent(&mut self, number: u64, delay: Duration, now: u64) {
        let first = Published {
            sent_at: now,
            delay,
            last_stored_at: u64::MAX,
            last_record_at: now,
            reached_primary_at: None,
        };
        self.messages.entry(number).or_insert(first);
    }

    pub(crate) fn recorded(&mut self, numbers: &[u64], now: u64) {
        for &number in numbers {
            self.messages.entry(number).and_modify(|it| it.last_record_at = now);
        }
    }

    pub(crate) fn acknowledged(&mut self, number: u64, now: u64) {
        self.messages.entry(number).and_modify(|it| it.last_stored_at = now);
    }

    /// Notes that a primary gets the records of these messages only after it has begun to deliver.
    pub(crate) fn reached_primary(&mut self, numbers: impl Iterator<Item = u64>, now: u64) {
        for number in numbers {
            self.messages.entry(number).and_modify(|it| it.reached_primary_at = Some(now));
        }
    }

    pub(crate) fn policy_set(&mut self, rules: Rules) {
        self.policies.push(rules);
    }

    pub(crate) fn requested(&mut self, channel: Option<u32>, effect: Effect, now: u64) {
        let has_absent_nodes = self.faults.is_in_outage() || self.faults.is_partitioned(now);
        self.requests.add(now, channel, effect, has_absent_nodes);
    }

    /// Notes that a compaction at `node` has given these messages a second record.
    pub(crate) fn copied(&mut self, node: usize, numbers: &[u64]) {
        self.compactions.insert(node, numbers.to_vec());
    }

    /// Notes a round after which that compaction goes on. A fault may keep both records, and until
    /// its end only the original is finished.
    pub(crate) fn note_compacting(&mut self, node: usize, now: u64) {
        for &number in self.compactions.get(&node).into_iter().flatten() {
            for channel in 0..self.channels {
                let times = [now, now + nanos(ROUND)];
                self.jobs.entry((number, channel)).or_default().events.extend(times);
            }
        }
    }

    /// Notes the id of a message that is delivered. Returns whether another message has it too. The
    /// nodes keep one lease for each id, so a move may then repeat one of the two.
    fn is_shared(&mut self, Delivered { id, number, .. }: Delivered) -> bool {
        if *self.numbers.entry(id).or_insert(number) != number {
            self.shared_ids.insert(id);
        }
        self.shared_ids.contains(&id)
    }

    /// W1, W2, W5 and W11: checks a job that a worker at `node` has got.
    pub(crate) fn delivered(
        &mut self,
        node: usize,
        channel: u32,
        message: Delivered,
        now: u64,
    ) -> Result<(), Violation> {
        let Delivered { id, attempts, number } = message;
        let published = self.messages[&number];
        let is_shared = self.is_shared(message);
        let replays = self.count_replays(number, channel);
        let job = self.jobs.entry((number, channel)).or_default();
        // A replay gets the original of a returned dead letter, and never its copy.
        let replays = if job.returned_ids.contains(&id) { 0 } else { replays };
        let is_replayed = replays > 0;
        // A publish in a fault's time may be stored twice.
        let is_touched =
            job.is_touched_by(&self.faults) || self.faults.touch(published.sent_at) || is_shared;
        job.events.push(now);
        let history = job.histories.entry(id).or_default();
        history.last = Run { began_at: now, attempts };
        let broken = |rule: Rule, what: String| {
            Err(rule.broken(node, format!("channel=c{channel} message={number} {what}")))
        };

        // An operator may have made a dead letter of a delayed job, which comes back at once.
        let due = published.sent_at + nanos(published.delay);
        if now + SKEW_NS_MAX < due && job.returned_at.is_none() {
            return broken(NOT_EARLY, early_by(due - now));
        }
        // A frozen gateway may pass on a delivery that had timed out before the cancellation.
        let pulled_at = self.pulled.get(&(number, channel)).copied().unwrap_or(now);
        let is_after_cancellation = history
            .cancelled_at
            .is_some_and(|at| at < pulled_at && !self.faults.has_old_replicas_after(at));
        // A node that was down at the cancellation may start on the other side of a partition.
        if is_after_cancellation && !is_replayed && !self.faults.is_split(now) {
            return broken(STAYS_CANCELLED, format!("attempts={attempts}"));
        }
        if is_touched {
            return Ok(());
        }

        let history = *history;
        self.follows_last_answer(node, channel, message, (history, replays), now)
    }

    /// W1, W2 and W5: checks a delivery that no fault has touched against the job's last answer.
    fn follows_last_answer(
        &self,
        node: usize,
        channel: u32,
        Delivered { attempts, number, .. }: Delivered,
        (history, replays): (History, usize),
        now: u64,
    ) -> Result<(), Violation> {
        let broken = |rule: Rule, what: String| {
            Err(rule.broken(node, format!("channel=c{channel} message={number} {what}")))
        };
        let published = self.messages[&number];
        if let Some(finished_at) = history.finished_at {
            // A move may have copied the job for each channel, and a replay gets all copies.
            let is_meant = history.finishes <= replays * self.channels as usize;
            // With `in_order`, a seek takes a running job back. It may send it again before its FIN
            // arrives.
            let has_crossed = self.requests.may_seek(channel, published.sent_at)
                && self.pulled.get(&(number, channel)).is_some_and(|at| *at < finished_at);
            let is_overtaken = self.requests.may_overtake_answer(channel, finished_at);
            if is_meant || self.may_be_in_order() && (has_crossed || is_overtaken) {
                return Ok(());
            }
            return broken(STAYS_FINISHED, format!("attempts={attempts} replays={replays}"));
        }

        // With `in_order`, a replay ends the delays of the jobs that must follow it.
        let may_be_replayed = |since| {
            replays > 0
                || self.may_be_in_order() && self.requests.may_replay(channel, published, since)
        };
        let Some(requeue) = history.requeue.filter(|it| !may_be_replayed(it.of.began_at)) else {
            return Ok(());
        };
        if now + SKEW_NS_MAX < requeue.due {
            return broken(NOT_EARLY, early_by(requeue.due - now));
        }
        // If a new policy allows fewer attempts, a lost connection repeats the last of them.
        let limits = self.policies.iter().skip(1).filter_map(|rules| rules.max_attempts);
        if attempts < limits.fold(requeue.of.attempts + 1, u16::min) {
            return broken(
                ATTEMPTS_GROW,
                format!("attempts={attempts} after={}", requeue.of.attempts),
            );
        }
        Ok(())
    }

    /// Notes that a worker is going to requeue a job, or let it time out.
    pub(crate) fn will_fail(&mut self, channel: u32, message: Delivered) {
        let job = self.jobs.entry((message.number, channel)).or_default();
        job.histories.entry(message.id).or_default().has_failed = true;
    }

    /// Notes an answer for which its worker has got no error.
    pub(crate) fn answered(&mut self, job: (u64, u32), id: u64, answer: Answer, now: u64) {
        let Some(job) = self.jobs.get_mut(&job) else { return };
        let Some(history) = job.histories.get_mut(&id) else { return };
        job.events.push(now);
        match answer {
            Answer::Finish => {
                history.finished_at = Some(now);
                let run = Some(history.last.began_at);
                history.finishes += usize::from(history.last_finished_run != run);
                history.last_finished_run = run;
                job.end(now);
            }
            Answer::Requeue(delay) => {
                let attempts = history.last.attempts;
                let wait = |rules: &Rules| match rules.max_attempts {
                    // The job is due at once to become a dead letter, unless the policy changes.
                    Some(max) if attempts >= max => Duration::ZERO,
                    _ => rules.backoff.map_or(delay, |it| it.least_delay(attempts).max(delay)),
                };
                let wait = self.policies.iter().map(wait).min().unwrap_or(delay);
                history.requeue = Some(Requeue { of: history.last, due: now + nanos(wait) });
                job.requeues.push((now, id));
            }
            Answer::Touch | Answer::Unseen => {}
        }
    }

    /// W3: checks a dead letter that `node` has stored, and keeps it for the operator.
    pub(crate) fn died(
        &mut self,
        node: usize,
        (number, channel): (u64, u32),
        letter: &DeadLetter,
        now: u64,
    ) -> Result<(), Violation> {
        let job = self.jobs.entry((number, channel)).or_default();
        job.end(now);
        self.running.retain(|it| !it.is((number, channel), letter.message.id));
        self.letters.push(letter.clone());
        let is_touched = job.is_touched_by(&self.faults);
        job.events.push(now);
        if letter.reason == DeadReason::Expired && !self.may_have_expired(number, now) {
            let what = format!("channel=c{channel} message={number} expired=false");
            return Err(DIES_OF_FAILURES.broken(node, what));
        }
        if letter.reason != DeadReason::MaxAttempts {
            return Ok(());
        }

        let job = &self.jobs[&(number, channel)];
        let history = job.histories.get(&letter.message.id).copied().unwrap_or_default();
        let mut limits = self.policies.iter().filter_map(|rules| rules.max_attempts);
        let is_used_up = limits.any(|max| letter.attempts >= max);
        // A lower limit also ends the jobs whose earlier attempts were only interrupted.
        // A crash ends the delivery that is under way, however long ago that has begun.
        let is_touched = is_touched || self.faults.touch_any(history.last.began_at, u64::MAX);
        let may_have_failed = history.has_failed || is_touched || self.policies.len() > 1;
        if is_used_up && may_have_failed {
            return Ok(());
        }
        let what = format!("channel=c{channel} message={number} attempts={}", letter.attempts);
        Err(DIES_OF_FAILURES.broken(node, what))
    }

    /// The dead letters of a channel.
    pub(crate) fn letters(&self, channel: &str) -> impl Iterator<Item = &DeadLetter> {
        self.letters.iter().filter(move |letter| letter.channel.as_str() == channel)
    }

    /// Notes that a node has taken all dead letters of a channel back, with these new `ids`.
    pub(crate) fn returned(&mut self, channel: u32, ids: impl Iterator<Item = u64>, now: u64) {
        let name = super::names::channel(channel);
        for (letter, id) in self.letters.extract_if(.., |letter| letter.channel == name).zip(ids) {
            let Some(number) = super::policies::number(&letter.message.body) else { continue };
            let job = self.jobs.entry((number, channel)).or_default();
            job.has_ended = false;
            job.returned_at = Some(now);
            // Two nodes with the same id bits may each return a letter of the job under one id.
            if job.returned_ids.contains(&id) {
                self.shared_ids.insert(id);
            }
            job.returned_ids.push(id);
            // A node with the same id bits may have given this id to the original.
            if job.histories.remove(&id).is_some() {
                job.requeues.retain(|(_, of)| *of != id);
                self.shared_ids.insert(id);
            }
            self.messages.entry(number).and_modify(|it| it.last_stored_at = now);
        }
    }

    /// W4: each acknowledged job has ended, unless it was dropped as the manual says. `is_waiting`
    /// tells whether an operator can still find it in its channel. Returns the number of each
    /// message that breaks the rule, with its violation.
    pub(crate) fn lost_jobs(&self, is_waiting: impl Fn(u64, u32) -> bool) -> Vec<(u64, Violation)> {
        let unseen = Job::default();
        let mut lost = Vec::new();
        for (&number, _) in self.messages.iter().filter(|(_, it)| it.last_stored_at < u64::MAX) {
            for channel in 0..self.channels {
                let job = self.jobs.get(&(number, channel)).unwrap_or(&unseen);
                let may_be_dropped = self.may_be_dropped_on_request(number, channel)
                    || self.may_be_dropped_by_policy(number, channel);
                // A real node keeps a returned dead letter until its copy has its replicas.
                let is_letter =
                    job.returned_at.is_some_and(|at| self.faults.is_just_before_lost_machine(at));
                if !job.has_ended && !is_letter && !may_be_dropped && !is_waiting(number, channel) {
                    let is_returned = job.returned_at.is_some();
                    let what =
                        format!("channel=c{channel} message={number} returned={is_returned}");
                    lost.push((number, ENDS.broken(0, what)));
                }
            }
        }
        lost
    }

    /// The rules that any node may follow.
    pub(crate) fn policies(&self) -> &[Rules] {
        &self.policies
    }

    /// Whether an operator may have dropped a job.
    pub(crate) fn may_be_dropped_on_request(&self, number: u64, channel: u32) -> bool {
        let returned_at = self.jobs.get(&(number, channel)).and_then(|job| job.returned_at);
        self.messages.get(&number).is_some_and(|&Published { sent_at, .. }| {
            self.requests.may_drop(channel, sent_at, returned_at.unwrap_or(sent_at))
        })
    }

    fn may_be_in_order(&self) -> bool {
        self.policies.iter().any(|rules| rules.in_order.is_some())
    }

    /// The number of replays that may bring a job again, because it has ended before them.
    fn count_replays(&self, number: u64, channel: u32) -> usize {
        if self.policies.iter().all(|rules| rules.retention.is_none()) {
            return 0;
        }
        let published = self.messages[&number];
        let ended_at = self.jobs.get(&(number, channel)).and_then(|job| job.first_ended_at);
        let has_ended_before = |at: &u64| {
            ended_at.is_some_and(|ended_at| ended_at < *at)
                || self.may_be_dropped_on_request(number, channel)
                || self.may_have_been_dropped(number, channel, *at)
        };
        self.requests.replays(channel, published).filter(has_ended_before).count()
    }
}

fn early_by(ns: u64) -> String {
    format!("early={}ms", ns / 1_000_000)
}
