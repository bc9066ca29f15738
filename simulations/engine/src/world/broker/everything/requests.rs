//! An operator who asks for all that the manual offers for a queue.

use std::time::Duration;

use grapevine_broker::{IdSource, JobAction, MessageState, PeekLimits};
use grapevine_executor::{Executor, Host as _, Request};
use grapevine_replication::{PolicyText, Replay};

use crate::broker::workers::Effect;
use crate::broker::{Brokers, LocalTopic, names};
use crate::rng::Draw;
use crate::world::World;
use crate::world::broker::{BrokerEvent, Result};

/// Longest pause of a queue.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Share of the pauses, emptyings and deletions that are about the whole topic.
const TOPIC_SHARE: f64 = 0.3;

#[derive(Clone, Copy)]
enum Operation {
    ReturnLetters,
    MakeLetter,
    Pause,
    Seek { drops: bool },
    ChangePolicy,
    Empty,
    Delete,
    DeleteAtNode,
    MoveHome,
    ChangeJobs(JobAction),
}

/// Each operation with the share of the seeds that have it. One that drops messages excuses their
/// loss, so most seeds must be without it.
const OPERATIONS: [(Operation, f64); 12] = [
    (Operation::ReturnLetters, 1.0),
    (Operation::MakeLetter, 0.5),
    (Operation::Pause, 0.5),
    (Operation::Seek { drops: false }, 0.4),
    (Operation::Seek { drops: true }, 0.15),
    (Operation::ChangePolicy, 0.3),
    (Operation::Empty, 0.1),
    (Operation::Delete, 0.1),
    (Operation::DeleteAtNode, 0.1),
    (Operation::MoveHome, 0.4),
    (Operation::ChangeJobs(JobAction::Retry), 0.4),
    (Operation::ChangeJobs(JobAction::Cancel), 0.5),
];

impl World<'_> {
    /// Sends one of the operations of this seed to a node.
    pub(in crate::world::broker) fn operate_on_jobs(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        channel: u32,
        draw: Draw,
    ) -> Result {
        let of_seed = b.rng.draw(&[crate::broker::OPERATION]);
        let chosen =
            (0..).zip(OPERATIONS).filter(|(field, (_, share))| of_seed.chance(*field, *share));
        let chosen = Vec::from_iter(chosen.map(|(_, (operation, _))| operation));
        let scope = (!draw.chance(5, TOPIC_SHARE)).then_some(channel);
        match chosen[draw.pick(4, chosen.len())] {
            Operation::ReturnLetters => self.return_letters(b, at, channel),
            Operation::MakeLetter => {
                self.make_letter(b, at, channel, draw);
                // A node stores the letter before it answers. The first call only finds it.
                self.check_policies(b, at.node, at.topic)?;
                self.check_policies(b, at.node, at.topic)?;
            }
            Operation::Pause => {
                self.ask(b, at, scope, Request::Pause, "pause")?;
                self.note_effect(b, scope, Effect::Pause { longest: PAUSE_MAX });
                let resume = BrokerEvent::Resume { topic: at.topic, channel: scope };
                self.broker_after(PAUSE_MAX.mul_f64(draw.unit(6)), resume);
            }
            Operation::Seek { drops } => {
                let age = (draw.unit(6).powi(3) * self.now as f64) as u64;
                let replay =
                    Replay::new(self.broker_now(at.node).wall - age.cast_signed(), 0, drops);
                self.note_effect(b, Some(channel), Effect::Replay { from: self.now - age, drops });
                b.observer.replayed(at.topic, self.now - age);
                let name = if drops { "seek-drop" } else { "seek" };
                self.ask(b, at, Some(channel), Request::Replay(replay), name)?;
            }
            Operation::MoveHome => self.move_home(b, at)?,
            Operation::ChangeJobs(action) => {
                b.crash_loops.retried();
                self.begin_job_command(b, at, (channel, action), draw)?
            }
            Operation::ChangePolicy => self.change_policy(b, at),
            Operation::Empty => {
                self.note_effect(b, scope, Effect::Drop);
                self.ask(b, at, scope, Request::Empty, "empty")?;
            }
            Operation::Delete => {
                self.note_effect(b, scope, Effect::Drop);
                self.ask(b, at, scope, Request::Delete, "delete")?;
                self.create_again(b, at)?;
            }
            Operation::DeleteAtNode => {
                self.note_effect(b, Some(channel), Effect::Drop);
                self.record_broker(at.node, "delete-here", channel.into());
                self.delete_channel(b, at.node, at.topic, channel);
                self.create_again(b, at)?;
            }
        }
        self.run_replicator(b, at.node)
    }

    /// Ends a pause, as soon as a node takes the request.
    pub(in crate::world::broker) fn resume(
        &mut self,
        b: &mut Brokers,
        topic: u32,
        channel: Option<u32>,
    ) -> Result {
        let is_member =
            |node: &usize| self.takes_requests(b, *node) && !b.contacts_of(*node).is_empty();
        let Some(node) = (0..self.nodes.len()).find(is_member) else {
            self.broker_after(Duration::from_secs(1), BrokerEvent::Resume { topic, channel });
            return Ok(());
        };
        self.ask(b, LocalTopic { node, topic }, channel, Request::Resume, "resume")
    }

    /// Makes a request to the cluster. As a real node does, this one compares its settings with all
    /// others before it answers.
    fn ask(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        channel: Option<u32>,
        request: Request,
        name: &'static str,
    ) -> Result {
        self.record_broker(at.node, name, channel.map_or(u64::MAX, u64::from));
        for other in b.contacts_of(at.node) {
            self.receive_settings(b, at.node, other)?;
        }
        self.make_request(b, at, channel, request)?;
        self.run_replicator(b, at.node)?;
        for other in b.contacts_of(at.node) {
            self.receive_settings(b, other, at.node)?;
        }
        Ok(())
    }

    fn note_effect(&self, b: &mut Brokers, channel: Option<u32>, effect: Effect) {
        if let Some(workers) = &mut b.workers {
            workers.requested(channel, effect, self.now);
        }
    }

    /// Creates all channels of a topic after a deletion, so that they are owed the next messages.
    fn create_again(&mut self, b: &mut Brokers, at: LocalTopic) -> Result {
        self.run_replicator(b, at.node)?;
        for channel in 0..b.plan.channels as u32 {
            self.ask(b, at, Some(channel), Request::Create, "create")?;
        }
        Ok(())
    }

    fn change_policy(&mut self, b: &mut Brokers, at: LocalTopic) {
        let Some(everything) = &b.plan.everything else { return };
        let text = PolicyText::new(everything.later_policies().to_owned(), "operator");
        if let Some((policies, workers)) = b.later_policies().zip(b.workers.as_mut()) {
            let rules = policies.rules(&names::topic(at.topic), Some(&names::channel(0)));
            workers.policy_set(rules);
        }
        self.record_broker(at.node, "set-policy", 0);
        self.on_machine(b, at.node, |it| Executor::new(it).set_policies(text));
    }

    /// One step of `grapevine rebalance`.
    fn move_home(&mut self, b: &mut Brokers, to: LocalTopic) -> Result {
        let topic = names::topic(to.topic);
        let id = self.nodes[to.node].id;
        for node in 0..self.nodes.len() {
            if self.takes_requests(b, node)
                && self.on_machine(b, node, |it| Executor::new(it).move_home(&topic, id))
                    == Some(Ok(()))
            {
                self.record_broker(node, "move-home", to.node as u64);
                self.run_replicator(b, node)?;
            }
        }
        Ok(())
    }

    /// `grapevine dead return`
    fn return_letters(&mut self, b: &mut Brokers, at: LocalTopic, channel: u32) {
        let name = names::channel(channel);
        let letters = b.workers.iter().flat_map(|it| it.letters(&name));
        let letters = Vec::from_iter(letters.map(|letter| letter.message.clone()));
        if letters.is_empty() {
            return;
        }
        let count = letters.len() as u64;
        let next_id = self.on_topic(b, at.node, at.topic, |machine, topic| {
            let executor = Executor::new(machine);
            let in_chapter = machine.replica_target(&names::topic(at.topic)).factor > 1;
            let returned = executor.return_letters(topic, &name, letters, in_chapter);
            matches!(returned, Ok(Some(_))).then(|| machine.ids().high_water())
        });
        if let Some((workers, next_id)) = b.workers.as_mut().zip(next_id.flatten()) {
            let ids = (1..=count).rev().map(|before| next_id - before * IdSource::STEP);
            workers.returned(channel, ids, self.now);
            self.record_broker(at.node, "dead-return", channel.into());
        }
    }

    /// `grapevine peek` and `grapevine dead make`, for a job that is deferred or running.
    fn make_letter(&mut self, b: &mut Brokers, at: LocalTopic, channel: u32, draw: Draw) {
        let name = names::channel(channel);
        let state = [MessageState::Deferred, MessageState::InFlight][draw.pick(6, 2)];
        self.record_broker(at.node, "dead-make", channel.into());
        self.on_topic(b, at.node, at.topic, |machine, topic| {
            Executor::new(machine).change(topic, |core, now, wakes| {
                let limits = PeekLimits { messages_max: 1, body_bytes_max: 0 };
                for job in core.peek(&name, state, limits, now).ok().flatten().unwrap_or_default() {
                    core.give_up(&name, job.id, "stuck", wakes);
                }
            });
        });
    }
}
