//! The rules G4 to G8, about the legs of lookup consumers.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_broker::Rules;
use grapevine_gateway::SMALL_TOPIC_NODES;

use super::Result;
use crate::broker::gateways::SessionKey;
use crate::broker::process::{Answer, Delivered};
use crate::broker::{Brokers, LocalTopic, Subscription, names};
use crate::oracle::violation;
use crate::world::{World, nanos};

/// Longest time that a message may wait beside an idle lookup consumer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Time after the last change from which on only a RDY of 1 has legs.
const LEGS_END_WITHIN: Duration = Duration::from_secs(160);

/// The share of a timeout for which a node surely leaves a message to its consumer.
const SURE_SHARE: f64 = 0.8;

impl World<'_> {
    /// Whether nothing but credits and connections can have held a message up `since` then.
    fn judges_lookups(&self, b: &Brokers, since: u64) -> bool {
        b.named.is_none() && b.rules == Rules::default() && self.is_calm_since(b, since)
    }

    /// Checks G4 and G7.
    pub(super) fn check_lookup_consumers(&self, b: &mut Brokers) -> Result {
        for (key, _) in b.gateways.sessions() {
            let Some(connection) = b.lookup_consumers.connections.get(&key) else { continue };
            let age = Duration::from_nanos(self.now - connection.changed_at);
            if connection.ready != 1 && age > LEGS_END_WITHIN && self.nodes[key.gateway].is_up() {
                let what = format!("consumer={} rdy={}", key.consumer, connection.ready);
                return Err(violation("G7", "legs-end", key.gateway, what));
            }
        }

        let since = self.now.saturating_sub(nanos(WAIT_MAX));
        if b.clients.are_fast || !self.judges_lookups(b, since) {
            b.lookup_consumers.waiting_since.clear();
            return Ok(());
        }
        self.note_waiting_channels(b);
        for (&(at, channel), _) in
            b.lookup_consumers.waiting_since.iter().filter(|it| *it.1 < since)
        {
            if let Some(key) = self.idle_lookup_consumer(b, at.topic, channel, since) {
                let queue = format!("{}/{}", names::topic(at.topic), names::channel(channel));
                let what = format!("queue={queue} idle={} at={}", key.consumer, key.gateway);
                return Err(violation("G4", "waits-for-no-poll", at.node, what));
            }
        }
        Ok(())
    }

    fn note_waiting_channels(&self, b: &mut Brokers) {
        let mut waiting = BTreeSet::new();
        for (node, host) in b.hosts.iter().enumerate() {
            let Some(process) = &host.process else { continue };
            for topic in 0..b.topics {
                let all = process.counts(topic, self.broker_now(node));
                let channels = all.iter().filter(|it| it.depth > 0 && !it.is_paused);
                let channels = channels.filter_map(|it| names::channel_number(&it.name));
                waiting.extend(channels.map(|channel| (LocalTopic { node, topic }, channel)));
            }
        }
        let known = &mut b.lookup_consumers.waiting_since;
        known.retain(|queue, _| waiting.contains(queue));
        for queue in waiting {
            known.entry(queue).or_insert(self.now);
        }
    }

    /// A connection that has had RDY `since` then, while its consumer had no job.
    fn idle_lookup_consumer(
        &self,
        b: &Brokers,
        topic: u32,
        channel: u32,
        since: u64,
    ) -> Option<SessionKey> {
        let lookups = &b.lookup_consumers;
        let mut idle = lookups.connections.iter().filter(|(key, it)| {
            (it.own.topic, it.own.channel) == (topic, channel)
                && it.ready > 0
                && it.changed_at < since
                && it.others.len() < SMALL_TOPIC_NODES
                && lookups.busy_until.get(&key.consumer).is_none_or(|until| *until < since)
        });
        idle.next().map(|(key, _)| *key)
    }

    /// G5: only a consumer that has asked a lookup may get a leg.
    pub(super) fn may_have_leg(&self, b: &Brokers, key: SessionKey) -> Result {
        let client = b.clients.consumers[key.consumer as usize].stock.as_ref();
        if client.is_some_and(|it| it.addresses.is_some()) {
            let what = format!("consumer={}", key.consumer);
            return Err(violation("G5", "fixed-stays-fixed", key.gateway, what));
        }
        Ok(())
    }

    /// G8: the leg of a lookup consumer has found its channel, and has not created it.
    pub(super) fn has_created_nothing(
        &self,
        at: LocalTopic,
        channel: u32,
        was_there: bool,
    ) -> Result {
        if was_there {
            return Ok(());
        }
        let what = format!("queue={}/{}", names::topic(at.topic), names::channel(channel));
        Err(violation("G8", "leg-creates-nothing", at.node, what))
    }

    /// G6: notes a job that a connection has got, and that gets these `answers`.
    pub(super) fn note_lookup_job(
        &self,
        b: &mut Brokers,
        own: Subscription,
        message: Delivered,
        answers: &[(Duration, Answer)],
    ) {
        let Some(conn) = b.clients.conns.get(&(own.node, own.conn)) else { return };
        let key = SessionKey::new(conn.consumer, own.node);
        let timeout = b.plan.msg_timeout;
        let work = answers.last().map_or(timeout, |(after, _)| *after);
        let busy_until = b.lookup_consumers.busy_until.entry(key.consumer).or_default();
        *busy_until = (*busy_until).max(self.now + nanos(work));

        let is_judged = self.judges_lookups(b, self.now.saturating_sub(nanos(timeout)));
        let Some(connection) = b.lookup_consumers.connections.get_mut(&key) else { return };
        // A replay takes messages back, which frees their credits as it does without legs.
        let is_taken_back = |number| b.replays.interrupts(number, own.channel);
        connection.held.retain(|&(number, until)| until > self.now && !is_taken_back(number));
        let held = connection.held.len() as u64 + 1;
        // The late answer to an earlier attempt may end a later one at any time.
        if message.attempts == 1 {
            let until = self.now + nanos(work.min(timeout.mul_f64(SURE_SHARE)));
            connection.held.push((message.number, until));
        }
        if is_judged && held > connection.ready {
            let what = format!("consumer={} held={held} rdy={}", key.consumer, connection.ready);
            b.broken_rule.get_or_insert(violation("G6", "within-ready", own.node, what));
        }
    }
}
