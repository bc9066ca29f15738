//! Each channel belongs to a service, which is deployed at any moment of a run: before its topic,
//! or while nodes are away. Some services begin in a crash loop. `promises` has their rules.

use std::time::Duration;

use grapevine_broker::Rules;

use super::delivery::CRASH_AFTER;
use super::event::ServiceEvent;
use super::{BrokerEvent, Result};
use crate::broker::clients::Consumer;
use crate::broker::process::Delivered;
use crate::broker::workers::Worker;
use crate::broker::{Brokers, LocalTopic, SERVICE, Subscription};
use crate::world::{World, nanos};

/// Share of the services that start with the cluster, which may be before their topic.
const EARLY_SHARE: f64 = 0.35;

/// These start within this time.
const EARLY_WITHIN: Duration = Duration::from_secs(4);

/// All consumers of a service start within this time.
const ROLLOUT_TIME: Duration = Duration::from_secs(2);

/// Share of the services that begin in a crash loop.
const CRASH_LOOP_SHARE: f64 = 0.2;

/// Longest time until an operator ends a crash loop.
const CRASH_LOOP_MAX: Duration = Duration::from_secs(30);

/// Time until a supervisor starts a consumer again.
const RESTART_AFTER: Duration = Duration::from_secs(1);

impl World<'_> {
    pub(super) fn handle_service(
        &mut self,
        b: &mut Brokers,
        node: usize,
        event: ServiceEvent,
    ) -> Result {
        match event {
            ServiceEvent::Crash { consumer } => self.crash_consumer(b, consumer),
            ServiceEvent::Restart { consumer } => self.restart_consumer(b, consumer),
            ServiceEvent::BeginTail { number } => self.begin_tail(b, number)?,
            ServiceEvent::EndTail { topic, conn } => {
                self.end_tail(b, LocalTopic { node, topic }, conn.into())?
            }
        }
        Ok(())
    }

    /// When a consumer starts. `share` tells it apart from the others of its service.
    pub(super) fn deployed_at(&self, b: &Brokers, consumer: u32, share: f64) -> Duration {
        let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
        let draw = b.rng.draw(&[SERVICE, topic.into(), channel.into()]);
        let within =
            if draw.chance(0, EARLY_SHARE) { EARLY_WITHIN } else { self.plan.load_ends_at() };
        within.mul_f64(draw.unit(1)) + ROLLOUT_TIME.mul_f64(share)
    }

    /// Until when a consumer that starts now crashes on each message (ns of the run).
    pub(super) fn crash_loop_ends_at(&self, b: &Brokers, consumer: u32) -> u64 {
        let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
        let draw = b.rng.draw(&[SERVICE, topic.into(), channel.into()]);
        if !b.plan.has_services() || !draw.chance(2, CRASH_LOOP_SHARE) {
            return 0;
        }
        self.now + nanos(CRASH_LOOP_MAX.mul_f64(draw.unit(3)))
    }

    /// Lets a service subscribe and leave, because its channel must keep its messages for now.
    pub(super) fn subscribe_and_leave(&mut self, b: &mut Brokers, consumer: u32) -> Result {
        let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
        // R15 does not expect a client to create such a channel again.
        let asked =
            self.lookup_node(b, consumer).filter(|_| !b.promises.was_deleted(topic, channel));
        let Some(asked) = asked else { return Ok(()) };
        let listed = self.look_up(b, asked, topic);
        // A frozen node would keep the consumer waiting.
        if listed.iter().any(|node| self.nodes[*node].is_paused()) {
            return Ok(());
        }
        for node in listed {
            let at = LocalTopic { node, topic };
            if b.hosts[node].listens() && self.has_or_creates_topic(b, at)? {
                self.note_subscription(b, consumer);
                self.create_for_consumer(b, at, channel);
                self.run_replicator(b, node)?;
            }
        }
        Ok(())
    }

    /// Checks J6 for a delivery at a node's own port, and lets a consumer in a crash loop crash.
    /// The message has come through the subscription `to`, which may be that of a leg.
    pub(super) fn note_crash_loop(
        &mut self,
        b: &mut Brokers,
        worker: Worker,
        to: Subscription,
        message: Delivered,
    ) {
        let is_silent = |rules: &Rules| rules.backoff.is_none() && rules.max_attempts.is_none();
        let policies =
            b.workers.as_ref().map_or(std::slice::from_ref(&b.rules), |it| it.policies());
        if policies.iter().all(is_silent)
            && let Err(violation) = b.crash_loops.check(to, message, b.plan.msg_timeout, self.now)
        {
            b.broken_rule.get_or_insert(violation);
        }

        if !b.crashes(worker, message, self.now) {
            return;
        }
        let consumer = b.clients.conns[&worker].consumer;
        let Some(client) = &mut b.clients.consumers[consumer as usize].stock else { return };
        if client.fatal_messages.is_empty() {
            self.broker_after(CRASH_AFTER, BrokerEvent::Service(ServiceEvent::Crash { consumer }));
        }
        client.fatal_messages.push((to, message.number));
    }

    fn crash_consumer(&mut self, b: &mut Brokers, consumer: u32) {
        let Some(client) = &mut b.clients.consumers[consumer as usize].stock else { return };
        client.is_down = true;
        for (from, number) in std::mem::take(&mut client.fatal_messages) {
            if b.clients.conns.contains_key(&(from.node, from.conn)) {
                b.crash_loops.crashed(from, number, self.now);
                self.record_broker(from.node, "crash-loop", number);
            }
        }
        for node in 0..self.nodes.len() {
            self.disconnect(b, node, |conn| conn.consumer == consumer && conn.leg.is_none());
            self.settle_broker(b, node);
        }
        self.broker_after(RESTART_AFTER, BrokerEvent::Service(ServiceEvent::Restart { consumer }));
    }

    fn restart_consumer(&mut self, b: &mut Brokers, consumer: u32) {
        let Some(client) = &mut b.clients.consumers[consumer as usize].stock else { return };
        client.is_down = false;
        self.find_nodes(b, consumer);
    }
}

impl Brokers {
    /// Whether a consumer in a crash loop is going to crash on a message.
    pub(super) fn crashes(&self, worker: Worker, message: Delivered, now: u64) -> bool {
        let consumer = self.clients.conns.get(&worker).map(|it| it.consumer as usize);
        let client = consumer.and_then(|it| self.clients.consumers[it].stock.as_ref());
        client.is_some_and(|it| now < it.crashes_until) && !self.gives_up(worker, message)
    }
}
