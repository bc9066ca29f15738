//! Requests of operators to brokers with replicas.

use std::time::Duration;

use grapevine_executor::{Executor, Host as _};
use grapevine_protocol::ChannelName;
use grapevine_replication::{Leaving, Role};

use super::{BrokerEvent, Result};
use crate::broker::process::Machine;
use crate::broker::replication::own_logs;
use crate::broker::{Brokers, LocalTopic, OPERATION, names};
use crate::world::World;

/// Longest drain that an operator ends again, in seconds.
const DRAIN_SECONDS_MAX: f64 = 8.0;

/// What an operator asks of a node.
#[derive(Clone, Copy)]
enum Request {
    PauseChannel { is_paused: bool },
    PauseTopic { is_paused: bool },
    DeleteChannel,
    DeleteTopic,
    SetReplicationFactor,
    ForgetNode,
    Drain,
}

/// Each entry is equally likely. A change of this list gives every seed another run.
const REQUESTS: [Request; 10] = [
    Request::PauseChannel { is_paused: true },
    Request::PauseTopic { is_paused: true },
    Request::PauseChannel { is_paused: false },
    Request::PauseTopic { is_paused: false },
    Request::DeleteChannel,
    Request::DeleteTopic,
    Request::SetReplicationFactor,
    Request::ForgetNode,
    Request::Drain,
    Request::Drain,
];

impl World<'_> {
    /// Sends one request to a node.
    pub(super) fn operate(&mut self, b: &mut Brokers, number: u32) -> Result {
        if self.is_healed {
            return Ok(());
        }
        let draw = b.rng.draw(&[OPERATION, u64::from(number)]);
        let pause = crate::world::pause(draw.exponential(0, 1.0 / b.plan.operations));
        self.broker_after(pause, BrokerEvent::Operation { number: number + 1 });
        let index = draw.pick(1, self.nodes.len());
        let topic = draw.pick(2, b.topics as usize) as u32;
        let channel = draw.pick(3, b.plan.channels.max(1)) as u32;
        let host = &b.hosts[index];
        let is_there = host.process.as_ref().is_some_and(|it| it.may_create() && !it.is_exiting);
        if !is_there || !self.nodes[index].is_up() || host.leaving != Leaving::No {
            return Ok(());
        }
        if b.workers.is_some() {
            // A real node takes no request before it has the settings of the cluster.
            if b.contacts_of(index).is_empty() {
                return Ok(());
            }
            return self.operate_on_jobs(b, LocalTopic { node: index, topic }, channel, draw);
        }
        // The rules of homes and of replays know no pauses and no deletions.
        let only_drains = b.plan.homes.is_some() || b.plan.replays.has_retention();
        let requests = if only_drains { &[Request::Drain] } else { &REQUESTS[..] };
        match requests[draw.pick(4, requests.len())] {
            Request::PauseChannel { is_paused } => {
                let channel = Some(names::channel(channel));
                self.on_machine(b, index, |machine| set_paused(machine, topic, channel, is_paused));
            }
            Request::PauseTopic { is_paused } => {
                self.on_machine(b, index, |machine| set_paused(machine, topic, None, is_paused));
            }
            Request::DeleteChannel => self.delete_channel(b, index, topic, channel),
            Request::DeleteTopic => self.delete_topic(b, index, topic),
            Request::SetReplicationFactor => {
                let replicas = [0, 2, 3][draw.pick(5, 3)].min(self.nodes.len() as u8);
                self.on_machine(b, index, |it| {
                    Executor::new(it).set_factor(&names::topic(topic), replicas)
                });
            }
            Request::ForgetNode => {
                if let Some(&node) = b.dead_ids.get(draw.pick(5, b.dead_ids.len().max(1))) {
                    self.on_machine(b, index, |machine| Executor::new(machine).forget_node(node));
                }
            }
            Request::Drain => {
                let lasts = Duration::from_secs_f64(draw.unit(5) * DRAIN_SECONDS_MAX);
                self.broker_later(lasts, index, BrokerEvent::EndDrain);
                self.set_draining(b, index, true)?;
            }
        }
        self.run_replicator(b, index)
    }

    /// After the healing, ends all pauses and asks for the messages that wait for an operator.
    pub(super) fn tidy_up(&self, b: &mut Brokers, index: usize) {
        if !self.is_healed {
            return;
        }
        let me = self.nodes[index].id;
        let has_cluster_requests = b.plan.cluster_requests > 0.0 || b.workers.is_some();
        let is_in_outage = b.workers.as_ref().is_some_and(|workers| workers.is_in_outage());
        let now = self.broker_now(index);
        let delivers_old_replicas = self.on_machine(b, index, |machine| {
            // Requests to the cluster end their own pauses, once these are checked.
            for topic in machine.topics().into_iter().filter(|_| !has_cluster_requests) {
                let stats = topic.lock().stats(now, &|_| true);
                let paused =
                    stats.channels.into_iter().filter(|it| it.is_paused).map(|it| Some(it.name));
                for channel in paused.chain(stats.is_paused.then_some(None)) {
                    set_paused(machine, topic.number(), channel, false);
                }
            }
            // The operator is about to start the late node, and so does not give anything up.
            if is_in_outage {
                return false;
            }
            let reports = machine.replicator().report();
            if reports
                .iter()
                .any(|it| it.is_stale || machine.executor_state().is_deleted(&it.chapter))
            {
                Executor::new(machine).fail_over_from(me);
            }
            reports.iter().any(|it| it.is_stale)
        });
        if let Some(workers) = b.workers.as_mut().filter(|_| delivers_old_replicas == Some(true)) {
            workers.note_old_replicas(self.now);
        }
    }

    pub(super) fn delete_channel(
        &mut self,
        b: &mut Brokers,
        index: usize,
        topic: u32,
        channel: u32,
    ) {
        let Some(process) =
            b.hosts[index].process.as_mut().filter(|it| it.channels(topic).contains(&channel))
        else {
            return;
        };
        let mut chapters = Vec::from_iter(process.primary_chapters(topic).into_keys());
        chapters.extend(process.awaited_chapters(topic));
        chapters.extend(process.forgotten_chapters(topic));
        chapters.push(own_logs(topic));
        self.on_topic(b, index, topic, |machine, topic| {
            let name = names::channel(channel);
            let deleted =
                Executor::new(machine).change(topic, |core, _, _| core.delete_channel(&name));
            machine.channel_deleted(topic, &name, deleted.expect("the topic has the channel"));
        });
        b.replica_ledger.deleted(index, &chapters, |it| it == channel);
        b.requests.deleted_at_node(LocalTopic { node: index, topic }, channel, self.now);
        b.replica_ledger.deleted_in(&chapters, channel);
    }

    fn delete_topic(&mut self, b: &mut Brokers, index: usize, topic: u32) {
        let forgotten =
            b.hosts[index].process.as_ref().map(|process| process.forgotten_chapters(topic));
        let chapters = self.on_topic(b, index, topic, |machine, topic| {
            let name = names::topic(topic.number());
            let mut reports = machine.replicator().report();
            reports.retain(|it| it.chapter.topic == name && it.role == Role::Primary);
            machine.delete_topic(topic);
            Vec::from_iter(reports.into_iter().map(|report| report.chapter))
        });
        let Some(mut chapters) = chapters else { return };
        chapters.extend(forgotten.into_iter().flatten());
        chapters.push(own_logs(topic));

        b.replica_ledger.deleted(index, &chapters, |_| true);
        b.replica_ledger.topic_deleted(LocalTopic { node: index, topic });
    }
}

/// Pauses or resumes a channel, or without one the topic.
fn set_paused(machine: &Machine<'_>, topic: u32, channel: Option<ChannelName>, is_paused: bool) {
    if let Some(topic) = machine.topic(&names::topic(topic)) {
        Executor::new(machine).pause_here(&topic, channel.as_ref(), is_paused);
    }
}
