//! Operators that set a retention, rewind channels and create them with `from=oldest`, and what
//! the ledgers must know of that.

use std::time::Duration;

use grapevine_executor::{Executor, Host as _, Request};
use grapevine_hooks::sometimes;
use grapevine_replication::{HomeRole, Leaving, PolicyText, Queue};

use super::{BrokerEvent, Result};
use crate::broker::process::{Delivered, Process};
use crate::broker::replays::{Published, Replay};
use crate::broker::requests::SKEW_NS_MAX;
use crate::broker::{Brokers, LATE_CHANNEL, LocalTopic, SEEK, Subscription, names};
use crate::trace::What;
use crate::world::{World, nanos, pause};

/// When the first replay may be requested. Topics have some messages by then.
const FIRST_AT: Duration = Duration::from_secs(4);

/// Time after which an operator tries again, if no node has taken a request.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Share of the seeks that go to a time, and not to the oldest message.
const TIME_SHARE: f64 = 0.4;

/// A request for a replay.
#[derive(Clone, Copy, Debug)]
struct ReplayRequest {
    channel: u32,
    /// The wall time from which it replays. `None` stands for the oldest message.
    from: Option<i64>,
}

impl Brokers {
    /// Tells the ledger of replays that a node has accepted a FIN.
    pub(super) fn note_finish_for_replays(&mut self, from: Subscription, number: u64, now: u64) {
        self.replays.finished(number, from.channel, now);
        // A full disk may lose the message before the next round.
        let is_full = self.hosts[from.node].store.has_run_full();
        if is_full && self.replica_ledger.was_delivered_to_all(number) {
            self.replays.deleted_for_space([number]);
        }
    }
}

impl World<'_> {
    /// Schedules what operators do with retained messages in this run.
    pub(super) fn schedule_replays(&mut self) {
        let Some(b) = &self.brokers else { return };
        let plan = b.plan.replays;
        let span = self.plan.heal_at.unwrap_or(self.plan.end).saturating_sub(FIRST_AT);
        let mut events = Vec::new();
        if !plan.retention_at.is_zero() {
            events.push((plan.retention_at, BrokerEvent::SetRetention));
        }
        if plan.seeks > 0.0 {
            let first = b.rng.draw(&[SEEK]).exponential(0, 1.0 / plan.seeks);
            events.push((FIRST_AT + pause(first), BrokerEvent::Seek { number: 0 }));
        }
        for topic in 0..b.topics {
            for channel in (b.plan.channels as u32..).take(plan.late_channels) {
                let draw = b.rng.draw(&[LATE_CHANNEL, u64::from(topic), u64::from(channel)]);
                let at = FIRST_AT + span.mul_f64(draw.unit(0));
                events.push((at, BrokerEvent::LateChannel { topic, channel }));
            }
        }
        for (at, event) in events {
            self.broker_after(at, event);
        }
    }

    /// The first node from `first` on that takes requests, and for which `is_fit` holds.
    fn node_for_request(
        &self,
        b: &Brokers,
        first: usize,
        is_fit: impl Fn(&Process) -> bool,
    ) -> Option<usize> {
        let count = self.nodes.len();
        (0..count).map(|step| (first + step) % count).find(|&node| {
            self.takes_requests(b, node) && b.hosts[node].process.as_ref().is_some_and(&is_fit)
        })
    }

    /// Gives the running topics their retention.
    pub(super) fn set_retention(&mut self, b: &mut Brokers) -> Result {
        let Some(index) = self.node_for_request(b, 0, |_| true) else {
            self.broker_after(RETRY_AFTER, BrokerEvent::SetRetention);
            return Ok(());
        };
        sometimes!("retention_set_late");
        let policies = PolicyText::new("# with a retention\n".to_owned(), "operator");
        self.on_machine(b, index, |it| Executor::new(it).set_policies(policies));
        self.run_replicator(b, index)
    }

    /// Rewinds a channel, and schedules the next seek.
    pub(super) fn seek(&mut self, b: &mut Brokers, number: u32) -> Result {
        if self.is_healed {
            return Ok(());
        }
        let draw = b.rng.draw(&[SEEK, u64::from(number)]);
        let wait = pause(draw.exponential(0, 1.0 / b.plan.replays.seeks));
        self.broker_after(wait, BrokerEvent::Seek { number: number + 1 });

        let topic = draw.pick(1, b.topics as usize) as u32;
        let channel = draw.pick(2, b.plan.channels.max(1)) as u32;
        let has_channel = |process: &Process| process.channels(topic).contains(&channel);
        let Some(node) = self.node_for_request(b, draw.pick(3, self.nodes.len()), has_channel)
        else {
            return Ok(());
        };
        let age = (draw.unit(4) * self.now as f64) as i64;
        let from = draw.chance(5, TIME_SHARE).then(|| self.broker_now(node).wall - age);
        let request = ReplayRequest { channel, from };
        self.replay(b, LocalTopic { node, topic }, request)
    }

    /// Creates a channel with `from=oldest`. Its consumers start once a node has accepted that.
    pub(super) fn create_late(&mut self, b: &mut Brokers, topic: u32, channel: u32) -> Result {
        let draw = b.rng.draw(&[LATE_CHANNEL, u64::from(topic), u64::from(channel)]);
        let first = draw.pick(1, self.nodes.len());
        if let Some(node) = self.node_for_request(b, first, |it| it.has_topic(topic)) {
            sometimes!("replay_creates_channel");
            let request = ReplayRequest { channel, from: None };
            self.replay(b, LocalTopic { node, topic }, request)?;
        }
        if !b.replays.has_replay(topic, channel) && !self.is_healed {
            self.broker_after(RETRY_AFTER, BrokerEvent::LateChannel { topic, channel });
        }
        Ok(())
    }

    /// Does what `POST /cluster/seek` does, and tells the ledger if the node accepts.
    fn replay(&mut self, b: &mut Brokers, at: LocalTopic, request: ReplayRequest) -> Result {
        let ReplayRequest { channel, from } = request;
        let queue = Queue::new(names::topic(at.topic), Some(names::channel(channel)));
        let request =
            Request::Replay(grapevine_replication::Replay::new(from.unwrap_or(0), 0, false));
        let answer = self.on_machine(b, at.node, |it| Executor::new(it).request(&queue, request));
        if answer != Some(Ok(())) {
            return Ok(());
        }

        self.note_circumstances(b, at);
        self.record(Some(at.node), What::Replay { topic: at.topic, channel });
        b.replays.requested(Replay::new(at, channel, from, self.nodes.len(), self.now));
        self.settings_applied(b, at.node)
    }

    /// Marks the coverage points for what goes on in the cluster at the time of a request.
    fn note_circumstances(&self, b: &mut Brokers, at: LocalTopic) {
        let name = names::topic(at.topic);
        let role = self.on_machine(b, at.node, |it| Executor::new(it).home_role(&name));
        if matches!(role, Some(HomeRole::Unknown | HomeRole::Gathers | HomeRole::StoresOnly)) {
            sometimes!("replay_while_home_moves");
        }

        let reports = self.on_machine(b, at.node, |it| it.replicator().report());
        let reports = reports.unwrap_or_default();
        for (index, (node, host)) in self.nodes.iter().zip(&b.hosts).enumerate() {
            let mut of_topic = reports.iter().filter(|it| it.chapter.topic == name);
            if host.process.is_none() {
                sometimes!("replay_while_node_is_down");
                if of_topic.any(|it| it.term.primary == node.id) {
                    sometimes!("replay_during_failover");
                }
            } else if host.leaving != Leaving::No {
                sometimes!("replay_during_drain");
            } else if !self.network.connects(at.node, index) {
                sometimes!("replay_during_partition");
            }
            if host.was_short {
                sometimes!("replay_after_short_disk");
            }
        }
    }

    /// Tells the ledger of messages that a node has stored.
    pub(super) fn note_replayable(
        &self,
        b: &mut Brokers,
        at: LocalTopic,
        numbers: &[u64],
        is_deferred: bool,
    ) {
        if !b.plan.replays.has_retention() {
            return;
        }
        let topic = b.hosts[at.node].process.as_ref().and_then(|it| it.topic(at.topic));
        let retains = topic.is_some_and(|topic| topic.lock().retains_in_chapters());
        // After a failover, the clock of another node ends the retention.
        let until = (self.now + nanos(b.plan.replays.retention)).saturating_sub(SKEW_NS_MAX);
        let published = Published {
            topic: at.topic,
            at: self.now,
            wall: self.broker_now(at.node).wall,
            is_deferred,
            retained_until: retains.then_some(until),
        };
        b.replays.stored(numbers, published);
    }

    /// Tells the ledger whether the cluster is whole. Each round of each node calls this.
    pub(super) fn settle_replays(&self, b: &mut Brokers) {
        if !b.plan.replays.has_retention() {
            return;
        }
        let stays = |node: usize| {
            let host = &b.hosts[node];
            self.takes_requests(b, node) && host.leaving == Leaving::No && !host.store.is_full()
        };
        if (0..self.nodes.len()).all(stays) {
            let last_start = b.hosts.iter().map(|host| host.up_since).max().unwrap_or(0);
            b.replays.settle(self.quiet_since.max(last_start), self.now);
        } else {
            b.replays.note_absence(self.now);
        }
    }

    /// Lets the other ledgers forget what a replay has undone, before they check a delivery. Checks
    /// R20 and R21. `is_calm`: nothing has happened that could cause a duplicate.
    pub(super) fn check_replayed_delivery(
        &self,
        b: &mut Brokers,
        to: Subscription,
        message: Delivered,
        is_calm: bool,
    ) -> Result {
        let number = message.number;
        let now = self.broker_now(to.node);
        let is_finished = b.replica_ledger.is_finished(number, to.channel);
        let may_come = !is_finished || b.replays.covers(number, to.channel);
        let is_refused = b.replica_ledger.deliveries.refuses(to, message, now);
        if is_refused && may_come && b.replays.may_restart(to, number) {
            b.replays.restarted(to, number);
            b.replica_ledger.deliveries.forget_one(to, number);
        }
        b.home_ledger.flights.end_taken_back(|from, number, since| {
            b.replays.may_have_taken_back(from, number, since)
        });

        let is_replayed = is_finished || b.replica_ledger.is_older_than_channel(number, to.channel);
        let is_ordered = is_replayed && is_calm && b.rules.in_order.is_some();
        if let Some(before) = b.home_ledger.record_before(number).filter(|_| is_ordered) {
            b.replays.passes_none(to, number, before)?;
        }
        if is_finished && b.replays.may_reopen(number, to.channel) {
            b.replays.reopened(to, number);
            b.replica_ledger.reopen(number, to.channel);
        }

        // A disk that loses data may lose a FIN, however old that is.
        if !b.hosts.iter().any(|host| host.has_lost_data) {
            b.replays.is_not_finished(to, number)?;
        }
        b.replays.delivered(to, number, self.now);
        Ok(())
    }

    /// Checks R19, once all faults have healed and consumers have had time.
    pub(super) fn finish_replays(&self, b: &Brokers) -> Result {
        let must_exist =
            |number: u64| b.replica_ledger.must_exist(number, b.replays.was_on_low_disk(number));
        let records_of = |number: u64| match b.rules.once {
            Some(_) => b.home_ledger.records_like(number),
            None => vec![number],
        };
        b.replays.all_delivered(self.now, must_exist, records_of)
    }
}
