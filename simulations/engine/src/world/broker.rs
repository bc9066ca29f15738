//! Brokers in the world: when their events happen, and what producers do.

use std::time::Duration;

use grapevine_broker::{Now, PublishError};
use grapevine_gossip::NodeId;
use grapevine_hooks::decisions;
use grapevine_protocol::Moment;

pub(super) use self::event::BrokerEvent;
use self::messages::Messages;
use super::queue::{Event, Task};
use super::{World, nanos};

use crate::broker::gateways::SessionKey;
use crate::broker::ledger::Deferral;
use crate::broker::process::WaitingRequest;
use crate::broker::stalls::Traffic;
use crate::broker::{Brokers, LocalTopic, NameChange, PUBLISH, names};
use crate::outcome::Violation;
use crate::trace::What;

mod absences;
mod creations;
mod credits;
mod delivery;
mod disk_space;
mod disks;
mod event;
pub(crate) mod everything;
mod forwarding;
mod gateways;
mod homes;
mod incarnations;
mod jobs;
mod keyed_publishers;
mod leases;
mod legs;
mod lookup_consumers;
mod lookup_rules;
mod lost_members;
mod messages;
mod missed_channels;
mod named;
mod new_queues;
mod operators;
mod order;
mod policies;
mod procedures;
mod promises;
mod publishers;
mod removals;
mod replays;
mod replication;
mod replication_checks;
mod results;
mod services;
mod settings;
mod sickness;
mod stalls;
mod stock_consumers;
mod stops;
mod streams;
mod syncs;
mod tails;
mod work;
mod year;

/// Most messages in one publish.
const BATCH_MAX: u64 = 4;

/// Share of publishes with several messages.
const BATCH_SHARE: f64 = 0.2;

type Result<T = ()> = std::result::Result<T, Violation>;

impl World<'_> {
    pub(super) fn schedule_broker(&mut self) {
        let Some(brokers) = &self.brokers else { return };
        let has_named_topics = brokers.named.is_some();
        let has_gateways = brokers.plan.gateway;
        let has_procedures = brokers.plan.procedures;
        let week = brokers.plan.week;
        let has_cluster_requests = brokers.plan.cluster_requests > 0.0;
        if brokers.is_replicated() && brokers.plan.operations > 0.0 {
            self.broker_after(Duration::ZERO, BrokerEvent::Operation { number: 0 });
        }
        if has_cluster_requests {
            self.broker_after(settings::FIRST_AT, BrokerEvent::ClusterRequest { number: 0 });
        }
        if !week.is_zero() {
            self.broker_after(week, BrokerEvent::Week { number: 0 });
        } else if has_procedures {
            self.broker_after(procedures::FIRST_AT, BrokerEvent::Procedure);
        }
        self.schedule_replays();
        if has_gateways {
            self.broker_after(Duration::ZERO, BrokerEvent::GatewayTick { number: 0 });
        } else {
            self.schedule_consumers();
        }
        match has_named_topics {
            true => self.schedule_named_topics(),
            false => self.broker_after(Duration::ZERO, BrokerEvent::Publish { number: 0 }),
        }
    }

    fn broker_after(&mut self, delay: Duration, event: BrokerEvent) {
        self.after(delay, Event::Broker(event));
    }

    /// Schedules an event of the present broker of a node.
    pub(super) fn broker_later(&mut self, delay: Duration, index: usize, event: BrokerEvent) {
        self.later(delay, index, Task::Broker(event));
    }

    /// Runs `work` on the brokers. Then the nodes gossip their new and deleted topics and channels.
    fn with_brokers(&mut self, work: impl FnOnce(&mut Self, &mut Brokers) -> Result) -> Result {
        let Some(mut brokers) = self.brokers.take() else { return Ok(()) };
        decisions::set_traced(self.recorder.is_some());
        let result = work(self, &mut brokers);
        for (node, line) in decisions::take() {
            let index = node.and_then(|node| self.index_of_id(NodeId(node)));
            self.record(index, What::Decision { line });
        }
        let result = brokers.broken_rule.take().map_or(result, Err);
        let changes = std::mem::take(&mut brokers.name_changes);
        let checks = std::mem::take(&mut brokers.member_checks);
        self.brokers = Some(brokers);
        result?;
        for (node, member) in checks {
            self.check_member(node, member)?;
        }
        for (node, topic, channel, change) in changes {
            let process = self.brokers.as_ref().and_then(|b| b.hosts[node].process.as_ref());
            let now = self.broker_now(node);
            let lacks_before = process.and_then(|it| it.lacks_before(topic, channel?, now));
            let topic = names::topic(topic);
            let channel = channel.map(names::channel);
            let channel = channel.as_deref();
            self.local(node, |registrar| match change {
                NameChange::Subscribed => {
                    registrar.own.expect_subscribed_channel(&topic, channel.unwrap_or_default())
                }
                NameChange::Created => match channel {
                    Some(channel) => registrar.register_new_channel(&topic, channel, lacks_before),
                    None => registrar.register_new_topic(&topic),
                },
                NameChange::Deleted => registrar.delete(&topic, channel),
                NameChange::Forgotten => registrar.own.forget_name(&topic, channel),
                NameChange::DeletedInCluster => registrar.own.delete_name(&topic, channel),
            })?;
        }
        Ok(())
    }

    /// Handles an event of the broker of node `index`. Events of clients have the index 0.
    pub(super) fn broker(&mut self, index: usize, event: BrokerEvent) -> Result {
        let (kind, payload) = event.link();
        self.link(kind, index, u64::from(payload));
        self.with_brokers(|world, b| world.handle_broker(b, index, event))?;
        match event {
            BrokerEvent::StopStep => self.step_stop(index),
            BrokerEvent::Procedure => self.follow_procedures(),
            _ => Ok(()),
        }
    }

    fn handle_broker(&mut self, b: &mut Brokers, index: usize, event: BrokerEvent) -> Result {
        let key = |consumer| SessionKey::new(consumer, index);
        match event {
            BrokerEvent::Publish { number } => self.publish_some(b, number)?,
            BrokerEvent::Backlogs => self.make_backlogs(b)?,
            BrokerEvent::NewMessage { topic, turn } => self.make_message(b, topic, turn),
            BrokerEvent::Send { publisher } => self.send_next(b, publisher),
            BrokerEvent::Poll { consumer, number } => self.poll(b, consumer, number),
            BrokerEvent::Stock(event) => self.handle_stock(b, event)?,
            BrokerEvent::Service(event) => self.handle_service(b, index, event)?,
            BrokerEvent::Connect { consumer, node } => self.connect_consumer(b, consumer, node)?,
            BrokerEvent::Pull { conn } => self.consumer_pulls(b, index, u64::from(conn))?,
            BrokerEvent::Answer { reply } => self.send_reply(b, reply)?,
            BrokerEvent::Retransmit { stall } => self.retransmit(b, stall)?,
            BrokerEvent::GatewayTick { number } => self.gateway_tick(b, number)?,
            BrokerEvent::Commands { leg } => self.commands_arrive(b, leg)?,
            BrokerEvent::Frames { leg } => self.frames_arrive(b, leg),
            BrokerEvent::SessionDue { consumer } => {
                self.settle_if_running(b, key(consumer), Vec::new())
            }
            BrokerEvent::JobDone { consumer, session, id, answer } => {
                self.send_answer(b, key(consumer), Traffic::AnswerInSession(session, id, answer))?
            }
            BrokerEvent::CrashAtNode { conn, number } => {
                self.crash_at_node(b, index, conn.into(), number)?
            }
            BrokerEvent::CrashAtGateway { consumer, session, number } => {
                self.crash_at_gateway(b, key(consumer), session, number)?
            }
            BrokerEvent::StoreAgain { attempt } => self.store_attempt(b, index, attempt)?,
            BrokerEvent::Round => self.broker_round(b, index)?,
            BrokerEvent::Sync => self.broker_sync(b, index)?,
            BrokerEvent::Synced { topic } => self.sync_ended(b, index, topic)?,
            BrokerEvent::Due => self.broker_due(b, index),
            BrokerEvent::Heard => self.broker_may_create(b, index, true)?,
            BrokerEvent::MissedChannels => self.take_missed_channels(b, index)?,
            BrokerEvent::Grace => self.broker_may_create(b, index, false)?,
            BrokerEvent::ResumeRequest => self.resume_request(b, index)?,
            BrokerEvent::ReplicationTick { number } => self.replication_tick(b, index, number)?,
            BrokerEvent::Frame { from, number } => self.receive_frame(b, index, from, number)?,
            BrokerEvent::Lost { of } => self.stream_lost(b, index, of as usize)?,
            BrokerEvent::Vanished { node } => self.end_stream_to(b, index, node)?,
            BrokerEvent::Partitioned { fault } => self.end_cut_streams(b, fault as usize)?,
            // These may end or start a process, which needs the brokers in their place.
            BrokerEvent::StopStep | BrokerEvent::Procedure => {}
            BrokerEvent::Week { number } => self.end_week(b, number)?,
            BrokerEvent::Rot { fault } => self.rot(b, fault),
            BrokerEvent::Operation { number } => self.operate(b, number)?,
            BrokerEvent::ClusterRequest { number } => self.request_of_cluster(b, number)?,
            BrokerEvent::Settings { from } => self.receive_settings(b, index, from as usize)?,
            BrokerEvent::CompareSettings => self.compare_settings(b)?,
            BrokerEvent::SetRetention => self.set_retention(b)?,
            BrokerEvent::Seek { number } => self.seek(b, number)?,
            BrokerEvent::LateChannel { topic, channel } => self.create_late(b, topic, channel)?,
            BrokerEvent::Resume { topic, channel } => self.resume(b, topic, channel)?,
            BrokerEvent::JobCommand => self.continue_job_command(b)?,
            BrokerEvent::EndDrain => self.end_drain(b, index)?,
            BrokerEvent::IoBatchEnded => self.io_batch_ended(b, index)?,
            BrokerEvent::PassedSavesEnded => self.passed_saves_ended(b, index)?,
            BrokerEvent::Bookkeeping => self.do_bookkeeping(b, index)?,
            BrokerEvent::Step { batch } => self.step(b, index, batch)?,
            BrokerEvent::Forwarded { attempt, from } => {
                self.forwarded(b, index, attempt, from as usize)?
            }
            BrokerEvent::DiskWatch { periods } => self.watch_disk(b, index, periods)?,
            BrokerEvent::Gather => self.gather(b, index)?,
        }
        Ok(())
    }

    fn broker_due(&mut self, b: &mut Brokers, index: usize) {
        if let Some(process) = &mut b.hosts[index].process {
            process.armed_at = u64::MAX;
            process.expire(self.broker_now(index));
        }
        self.settle_broker(b, index);
    }

    /// The time that a node's broker reads.
    fn broker_now(&self, index: usize) -> Now {
        let time = self.nodes[index].clock.read(self.now);
        Now { mono: time.at, wall: time.wall_ns }
    }

    fn record_broker(&mut self, index: usize, op: &'static str, message: u64) {
        self.record(Some(index), What::Broker { op, message });
    }

    fn has_load_ended(&self, b: &Brokers) -> bool {
        let goes_on =
            !b.plan.load_after_heal.is_zero() && self.now < nanos(self.plan.load_ends_at());
        self.is_healed && !goes_on
    }

    /// Publishes one message or a few, at a node where the topic is open.
    fn publish_some(&mut self, b: &mut Brokers, number: u32) -> Result {
        if b.plan.homes.is_some() {
            return self.publish_next_of_key(b, number);
        }
        if self.has_load_ended(b) || b.plan.publish <= 0.0 {
            return Ok(());
        }
        let draw = b.rng.draw(&[PUBLISH, u64::from(number)]);
        let phase = u64::from(number).checked_div(b.plan.jobs.burst as u64);
        let burst = phase.filter(|phase| phase % 2 == 1).map(|it| b.rng.draw(&[PUBLISH, it, 0]));
        let pause = if burst.is_some() { 0.0 } else { draw.exponential(0, 1.0 / b.plan.publish) };
        self.broker_after(super::pause(pause), BrokerEvent::Publish { number: number + 1 });
        let topic = b.topic_of_publish(draw);
        let first = burst.unwrap_or(draw).pick(2, self.nodes.len());
        let count = self.nodes.len();
        let mut candidates = (0..count).map(|step| (first + step) % count);
        let node = candidates
            .find(|&node| self.nodes[node].is_up() && b.opens_at(topic, node) <= self.now);
        node.map_or(Ok(()), |node| self.publish_at(b, node, u64::from(number)))
    }

    /// Handles a publish at a node.
    fn publish_at(&mut self, b: &mut Brokers, index: usize, number: u64) -> Result {
        let draw = b.rng.draw(&[PUBLISH, number]);
        let topic = b.topic_of_publish(draw);
        let local = LocalTopic { node: index, topic };
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        if b.requests.is_topic_gone(topic) {
            return Ok(());
        }
        if process.is_exiting {
            b.counters.refused += 1;
            self.observe_publish(b, local, &[number * BATCH_MAX], false);
            return Ok(());
        }
        if !process.has_topic(topic) {
            if !process.may_create() {
                process.waiting_requests.push(WaitingRequest::Publish(number));
                return Ok(());
            }
            if !self.create_topic(b, index, topic)? {
                b.counters.refused += 1;
                self.observe_publish(b, local, &[number * BATCH_MAX], false);
                self.record_broker(index, "refused", number * BATCH_MAX);
                return Ok(());
            }
        }
        let now = self.broker_now(index);
        let is_deferred = draw.chance(3, b.plan.deferred);
        let delay = b.plan.defer_max.mul_f64(draw.unit(4)).as_millis().max(1) as i64 * 1_000_000;
        let deferral = match is_deferred {
            true => Deferral {
                deliver_at: now.wall + delay,
                due: Some(Moment(now.mono.as_nanos() + delay as u64)),
            },
            false => Deferral::default(),
        };
        let count = if draw.chance(5, BATCH_SHARE) { BATCH_MAX } else { 1 };
        let numbers = (0..count).map(|at| number * BATCH_MAX + at).collect();
        let mut messages = Messages::new(b, local, numbers, deferral.deliver_at);
        self.observe_publish(b, local, &messages.numbers, is_deferred);
        b.counters.published += count;
        if !is_deferred {
            self.note_ready_jobs(b, &messages.numbers);
        }
        if b.is_replicated() {
            self.publish_replicated(b, local, &mut messages, deferral.deliver_at)?;
            return self.check_dropped(b, index, topic);
        }
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        match process.publish(topic, &mut messages.batch, now) {
            Err(error) => {
                b.counters.refused += count;
                self.record_broker(index, "refused", messages.numbers[0]);
                if let PublishError::Full(_) = error {
                    b.counters.overflowed += count;
                    b.ledger.was_full(local, count, &b.rules)?;
                }
            }
            Ok(end) => self.stored_in_own_log(b, local, &messages, end, deferral)?,
        }
        self.check_dropped(b, index, topic)?;
        self.settle_broker(b, index);
        Ok(())
    }

    /// After a broker call: lets woken connections pull, and schedules the next deadline.
    fn settle_broker(&mut self, b: &mut Brokers, index: usize) {
        let Some(process) = &mut b.hosts[index].process else { return };
        let woken = process.take_woken();
        let node = &self.nodes[index];
        let due = process.next_due().map(|moment| node.clock.when(moment).max(self.now));
        if let Some(at) = due.filter(|at| *at < process.armed_at) {
            process.armed_at = at;
            self.broker_later(Duration::from_nanos(at - self.now), index, BrokerEvent::Due);
        }
        for conn in woken {
            self.pull_soon(b, index, conn);
        }
    }
}

/// M1: the files of a topic cannot be read.
fn unreadable(index: usize, topic: u32, error: &std::io::Error) -> Violation {
    let what = format!("topic=m{topic:03} cannot-read={:?}", error.kind());
    crate::oracle::violation("M1", "nothing-lost", index, what)
}
