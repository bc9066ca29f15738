//! `grapevine retry` and `grapevine cancel`: rounds of requests to all nodes, which take time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_broker::{JobAction, JobChange, JobFilter, MessageState, PeekLimits};
use grapevine_executor::{Executor, JOB_ROUND_PAUSE, JobOutcome, JobRequest, JobRounds, OWN_LOGS};

use crate::broker::policies::number;
use crate::broker::workers::ChangedJob;
use crate::broker::{Brokers, LocalTopic, names};
use crate::rng::Draw;
use crate::world::broker::{BrokerEvent, Result};
use crate::world::{World, nanos};

/// A command is for one of so many customers.
const CUSTOMERS: usize = 3;

/// How often the requests of a round are looked at.
const CHECK_PERIOD: Duration = Duration::from_millis(20);

/// For how long a command is repeated.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(20);

/// A command that is under way.
#[derive(Debug)]
pub(crate) struct JobCommand {
    topic: u32,
    channel: u32,
    action: JobAction,
    customer: u64,
    ends_at: u64,
    rounds: JobRounds<usize>,
    /// The nodes of this round that have not answered, each with the incarnation that was asked. A
    /// node that stands still has yet to begin its request.
    asked: BTreeMap<usize, (u32, Option<JobRequest>)>,
    outcomes: Vec<(usize, JobOutcome)>,
    has_failed: bool,
    changed: Vec<ChangedJob>,
    /// The ids of the jobs that a node has called running.
    running: BTreeSet<u64>,
}

impl World<'_> {
    /// Begins a command, unless the operator still waits for one.
    pub(super) fn begin_job_command(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        (channel, action): (u32, JobAction),
        draw: Draw,
    ) -> Result {
        if b.job_command.is_some() {
            return Ok(());
        }
        b.job_command = Some(JobCommand {
            topic: at.topic,
            channel,
            action,
            customer: draw.pick(6, CUSTOMERS) as u64,
            ends_at: self.now + nanos(COMMAND_TIME_MAX),
            rounds: JobRounds::default(),
            asked: BTreeMap::new(),
            outcomes: Vec::new(),
            has_failed: false,
            changed: Vec::new(),
            running: BTreeSet::new(),
        });
        self.continue_job_command(b)
    }

    /// Begins a round, or looks at its requests.
    pub(in crate::world::broker) fn continue_job_command(&mut self, b: &mut Brokers) -> Result {
        let Some(mut command) = b.job_command.take() else { return Ok(()) };
        if command.asked.is_empty() {
            let running = (0..self.nodes.len()).filter(|node| b.hosts[*node].process.is_some());
            command.asked =
                running.map(|node| (node, (self.nodes[node].incarnation, None))).collect();
        }
        for (node, (incarnation, request)) in std::mem::take(&mut command.asked) {
            if self.nodes[node].incarnation != incarnation {
                command.has_failed = true;
            } else if self.nodes[node].is_paused() {
                command.asked.insert(node, (incarnation, request));
            } else if let Some(request) = self.ask_for_jobs(b, &mut command, node, request)? {
                command.asked.insert(node, (incarnation, Some(request)));
            }
        }

        let mut pause = CHECK_PERIOD;
        if command.asked.is_empty() {
            command.rounds.add(&std::mem::take(&mut command.outcomes));
            if !command.rounds.is_worth_repeating() || self.now >= command.ends_at {
                return self.end_job_command(b, &command);
            }
            pause = JOB_ROUND_PAUSE;
        }
        b.job_command = Some(command);
        self.broker_after(pause, BrokerEvent::JobCommand);
        Ok(())
    }

    /// Begins the request at one node, or looks at it. Returns it if it still waits.
    fn ask_for_jobs(
        &mut self,
        b: &mut Brokers,
        command: &mut JobCommand,
        node: usize,
        request: Option<JobRequest>,
    ) -> Result<Option<JobRequest>> {
        if !self.takes_requests(b, node) {
            command.has_failed = true;
            return Ok(None);
        }
        let request = match request {
            Some(request) => Some(request),
            None => self.change_jobs_at(b, command, node)?,
        };
        let Some(mut request) = request else {
            let name = names::topic(command.topic);
            let outcome =
                self.on_machine(b, node, |it| Executor::new(it).job_outcome_without_queue(&name));
            command.outcomes.extend(outcome.flatten().map(|outcome| (node, outcome)));
            return Ok(None);
        };

        let outcome = self.on_topic(b, node, command.topic, |machine, topic| {
            Executor::new(machine).end_job_request(topic, &mut request)
        });
        self.run_replicator(b, node)?;
        match outcome {
            Some(None) => return Ok(Some(request)),
            Some(Some(outcome)) => command.outcomes.push((node, outcome)),
            None => command.has_failed = true, // the topic was deleted meanwhile
        }
        Ok(None)
    }

    /// Takes all steps of a new request, and tells the ledgers what it has changed. `None`: the
    /// node lacks the topic.
    fn change_jobs_at(
        &mut self,
        b: &mut Brokers,
        command: &mut JobCommand,
        node: usize,
    ) -> Result<Option<JobRequest>> {
        let JobCommand { topic, channel, action, .. } = *command;
        let name = names::channel(channel);
        let change = command.change_for(node);
        let stepped = self.on_topic(b, node, topic, |machine, topic| {
            let executor = Executor::new(machine);
            let before = executor.change(topic, |core, now, _| {
                let limits = PeekLimits { messages_max: usize::MAX, body_bytes_max: usize::MAX };
                let peek = |state| core.peek(&name, state, limits, now).ok().flatten();
                // A delivery may time out at the beginning of the request.
                [MessageState::Waiting, MessageState::Deferred, MessageState::InFlight].map(peek)
            });
            let mut request = executor.begin_job_request(topic, change);
            while request.needs_step() && executor.step_job_request(topic, &mut request).is_ok() {}
            (request, before.into_iter().flatten().flatten())
        });
        let Some((request, before)) = stepped else { return Ok(None) };
        self.record_broker(node, action.name(), channel.into());

        let mut changed = BTreeSet::new();
        for (state, seen) in request.change().listed() {
            match state {
                MessageState::InFlight => command.running.insert(seen.id),
                MessageState::Waiting | MessageState::Deferred => {
                    changed.insert((seen.id, seen.timestamp))
                }
            };
        }
        for seen in before.filter(|it| changed.contains(&(it.id, it.timestamp))) {
            // A returned dead letter may have the id and the timestamp of another job of its batch.
            let is_meant = |number: &u64| number % CUSTOMERS as u64 == command.customer;
            let Some(number) = number(&seen.body).filter(is_meant) else { continue };
            let job = ChangedJob::new((number, channel), (seen.id, seen.attempts), node, self.now);
            self.note_changed_job(b, command, job)?;
        }

        command.has_failed |= request.needs_step();
        Ok((!request.needs_step()).then_some(request))
    }

    fn note_changed_job(
        &self,
        b: &mut Brokers,
        command: &mut JobCommand,
        job: ChangedJob,
    ) -> Result {
        let Some(workers) = &mut b.workers else { return Ok(()) };
        let (number, channel) = (job.number(), command.channel);
        match command.action {
            JobAction::Retry => workers.retried(job, &command.changed)?,
            JobAction::Cancel => {
                workers.cancelled(job);
                b.home_ledger.finished(number, channel);
                b.replica_ledger.finished(job.node(), number, channel);
                b.observer.finished(number, channel, self.now);
            }
        }
        command.changed.push(job);
        Ok(())
    }

    fn end_job_command(&mut self, b: &mut Brokers, command: &JobCommand) -> Result {
        let is_confirmed = !command.has_failed && command.rounds.obstacles().is_empty();
        self.record_broker(0, "job-command-ends", is_confirmed.into());
        let Some(workers) = b.workers.as_mut().filter(|_| is_confirmed) else { return Ok(()) };
        if command.action == JobAction::Cancel {
            for job in command.changed.iter().filter(|it| !command.running.contains(&it.id())) {
                workers.confirmed(*job, self.now)?;
            }
        }
        Ok(())
    }
}

impl JobCommand {
    fn change_for(&self, node: usize) -> JobChange {
        let customer = self.customer;
        let is_meant =
            move |body: &[u8]| number(body).is_some_and(|it| it % CUSTOMERS as u64 == customer);
        let filter = JobFilter::new(BTreeSet::new(), Some(Box::new(is_meant)));
        let change = JobChange::new(names::channel(self.channel), self.action, filter, false);
        if self.action == JobAction::Cancel {
            return change;
        }
        let done = self.rounds.done_for(&node);
        change.without(move |chapter| match chapter {
            Some(name) => done.contains(&name.to_string()),
            None => done.contains(OWN_LOGS),
        })
    }
}
