//! Consumers at gateways: they connect, work, back off and are deployed again. Their gateways
//! follow the nodes of the topic, and stop. `legs` has the way between a gateway and a node.

use std::time::Duration;

use grapevine_broker::WorkerState;
use grapevine_executor::Executor;
use grapevine_gateway::{Step, Verdict};
use grapevine_hooks::sometimes;
use grapevine_protocol::{MessageId, Moment};
use grapevine_replication::HomeRole;

use super::delivery::CRASH_AFTER;
use super::{BrokerEvent, Result};
use crate::broker::clients::Consumer;
use crate::broker::gateways::{Command, MemberWatch, Session, SessionKey};
use crate::broker::process::{Answer, Delivered};
use crate::broker::stalls::Traffic;
use crate::broker::{Brokers, SESSION, Subscription, names};
use crate::world::World;

/// Time between two looks at gossip, and between two attempts of a consumer to connect.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// Share of the ticks for which a consumer of the random load sends RDY 0.
const BACKOFF_SHARE: f64 = 0.03;

/// Share of the ticks in which such a consumer drops its connection.
const DISCONNECT_SHARE: f64 = 0.01;

impl World<'_> {
    /// Does the regular work of all consumers and gateways.
    pub(super) fn gateway_tick(&mut self, b: &mut Brokers, tick: u32) -> Result {
        self.broker_after(TICK, BrokerEvent::GatewayTick { number: tick + 1 });
        self.end_legs_of_lost_members(b);
        for consumer in 0..b.clients.consumers.len() as u32 {
            match b.gateways.key_of(consumer) {
                None => self.connect_to_gateway(b, consumer)?,
                Some(key) if self.nodes[key.gateway].is_up() => {
                    self.follow_nodes(b, key)?;
                    self.note_cut(b, key);
                    self.behave(b, key, tick);
                }
                Some(_) => {}
            }
        }
        self.check_idle_workers(b)
    }

    /// Lets a consumer subscribe at the first gateway that takes it.
    fn connect_to_gateway(&mut self, b: &mut Brokers, consumer: u32) -> Result {
        let Consumer { topic, channel, rdy, place, .. } = b.clients.consumers[consumer as usize];
        let count = self.nodes.len();
        let first = b.gateways.last_used(consumer).or(place).unwrap_or(consumer as usize % count);
        let is_open = |&node: &usize| {
            let host = &b.hosts[node];
            let runs = host.process.as_ref().is_some_and(|it| !it.is_exiting && it.may_create());
            let has_gateway = b.plan.has_gateway_at(node) && !host.is_gateway_stopping;
            runs && self.nodes[node].is_up() && has_gateway && self.client_reaches(place, node)
        };
        let found = (0..count).map(|step| (first + step) % count).find(is_open);
        let Some(gateway) = found.filter(|_| b.has_consumers(topic, channel)) else {
            return Ok(());
        };
        let key = SessionKey::new(consumer, gateway);
        let session = Session::new(b.gateways.next_number());
        b.gateways.add_session(key, session);
        // The gateway's own node creates a topic that no node has.
        if self.follow_nodes(b, key)?.is_empty() {
            self.open_leg(b, key, gateway)?;
        }
        if let Some(session) = b.gateways.session(key) {
            session.take_turn();
            session.set_ready(rdy);
        }
        self.settle_session(b, key, Vec::new());
        Ok(())
    }

    /// Lets a session follow the nodes that its gateway lists. Returns the list.
    fn follow_nodes(&mut self, b: &mut Brokers, key: SessionKey) -> Result<Vec<usize>> {
        let topic = b.clients.consumers[key.consumer as usize].topic;
        let listed = self.delivering_nodes(b, key.gateway, topic);
        self.follow_listed(b, key, &listed)?;
        Ok(listed)
    }

    /// Opens a leg to each `listed` node, and ends needless ones.
    pub(super) fn follow_listed(
        &mut self,
        b: &mut Brokers,
        key: SessionKey,
        listed: &[usize],
    ) -> Result {
        let Consumer { topic, channel, .. } = b.clients.consumers[key.consumer as usize];
        let now = self.broker_now(key.gateway).mono;
        let may_open = b.has_consumers(topic, channel);
        let Some(session) = b.gateways.session(key) else { return Ok(()) };
        session.want_only(listed);
        let may_open = may_open && !session.is_closing();
        let is_missing = |node: &usize| may_open && !session.has_leg_to(*node);
        let missing = Vec::from_iter(listed.iter().copied().filter(is_missing));
        let needless = session.needless_legs(listed, now);
        for &leg in &needless {
            session.lose_leg(leg);
        }
        for leg in needless {
            self.send_command(b, leg, Command::End);
        }
        missing.into_iter().try_for_each(|node| self.open_leg(b, key, node))
    }

    /// The nodes that deliver a topic, as far as a gateway knows: its home, or all that have it.
    fn delivering_nodes(&self, b: &mut Brokers, gateway: usize, topic: u32) -> Vec<usize> {
        let name = names::topic(topic);
        let role = self.on_machine(b, gateway, |it| Executor::new(it).home_role(&name));
        let replicator = b.hosts[gateway].process.as_ref().and_then(|it| it.replicator());
        // A node that has stepped down hears of no new home.
        let has_stepped_down = replicator.is_some_and(|it| it.has_stepped_down());
        match role.filter(|_| !has_stepped_down).unwrap_or_default() {
            HomeRole::NoHome => self.producers_at(gateway, topic).into_iter().collect(),
            HomeRole::Follows(home) => Vec::from_iter(self.index_of_id(home)),
            role => Vec::from_iter(role.is_home().then_some(gateway)),
        }
    }

    /// Tells a session whether its gateway is cut off from nodes that go on without it.
    fn note_cut(&self, b: &mut Brokers, key: SessionKey) {
        let gateway = key.gateway;
        let now = self.broker_now(gateway).mono;
        let replicator = b.hosts[gateway].process.as_ref().and_then(|it| it.replicator());
        let is_cut_off =
            replicator.is_some_and(|it| it.lacks_nodes(now) && it.misses_enough_for_replicas());
        if let Some(session) = b.gateways.session(key) {
            session.set_cut_off(is_cut_off);
        }
    }

    /// Lets a consumer of the random load back off or disconnect now and then.
    fn behave(&mut self, b: &mut Brokers, key: SessionKey, tick: u32) {
        let draw = b.rng.draw(&[SESSION, u64::from(key.consumer), u64::from(tick)]);
        let is_restless = b.named.is_none() && !self.is_healed;
        if is_restless && draw.chance(0, DISCONNECT_SHARE) {
            return self.end_session(b, key);
        }
        let backs_off = is_restless && draw.chance(1, BACKOFF_SHARE);
        let ready = if backs_off { 0 } else { b.clients.consumers[key.consumer as usize].rdy };
        if let Some(session) = b.gateways.session(key) {
            session.set_ready(ready);
        }
        self.settle_session(b, key, Vec::new());
    }

    /// Carries out `steps` and all else that is due in a session, and schedules its next deadline.
    pub(super) fn settle_session(
        &mut self,
        b: &mut Brokers,
        key: SessionKey,
        mut steps: Vec<Step>,
    ) {
        self.give_credits_to_legs(b, key);
        self.report_worker(b, key, Session::worker_state);
        let Some(session) = b.gateways.session(key) else { return };
        let gateway = key.gateway;
        let now = self.broker_now(gateway).mono;
        session.settle(now, &mut steps);
        let verdict = session.review_departure(now);
        if let Some(due) = session.arm(now) {
            let at = self.nodes[gateway].clock.when(due).max(self.now + 1);
            let pause = Duration::from_nanos(at - self.now);
            self.broker_later(pause, gateway, BrokerEvent::SessionDue { consumer: key.consumer });
        }
        for step in steps {
            self.carry_out_step(b, key, step);
        }
        if verdict != Verdict::Stays {
            self.begin_closing(b, key);
        }
        if verdict == Verdict::Leaves {
            sometimes!("consumer_leaves_cut_off_gateway");
            self.end_session(b, key);
        } else if b.gateways.session(key).is_some_and(|it| it.is_over()) {
            self.end_session(b, key);
        }
        self.limit_own_ready(b, key);
        // Only now, so that no RDY overtakes those of the steps.
        self.send_ready_counts(b, key.consumer);
    }

    /// Tells the nodes the state of a consumer, if that has changed.
    fn report_worker(&mut self, b: &mut Brokers, key: SessionKey, of: fn(&Session) -> WorkerState) {
        let Some(session) = b.gateways.session(key) else { return };
        let state = of(session);
        for leg in session.report(state) {
            self.send_command(b, leg, Command::Worker(state));
        }
    }

    fn carry_out_step(&mut self, b: &mut Brokers, key: SessionKey, step: Step) {
        let number_in = |id: MessageId| id.as_u64().expect("the id was made from a number");
        let (leg, command) = match step {
            Step::Deliver(message) => {
                let id = number_in(message.id);
                let number = message.timestamp.cast_unsigned();
                let message = Delivered { id, attempts: message.attempts, number };
                let session = b.gateways.session(key).map_or(0, |it| it.number());
                if !self.holds_up(b, key, Traffic::MessageOfSession(session, message)) {
                    self.begin_job(b, key, message);
                }
                return;
            }
            Step::Touch(leg, id) => (leg, Command::Answer(number_in(id), Answer::Touch)),
            Step::GiveBack(leg, id) => (leg, Command::Answer(number_in(id), Answer::Unseen)),
            Step::TakeLease(leg, id) => (leg, Command::LeaseTaken(number_in(id))),
            Step::Ready(update) => (update.node, Command::Ready(update.ready as u64)),
        };
        self.send_command(b, leg as u32, command);
    }

    /// Gives a message to a consumer, and schedules its answers.
    pub(super) fn begin_job(&mut self, b: &mut Brokers, key: SessionKey, message: Delivered) {
        let SessionKey { consumer, gateway } = key;
        let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
        let Some(open) = b.gateways.session(key) else { return };
        let session = open.number();
        let worker = (gateway, open.conn());
        let own = open.own_conn().map(|conn| Subscription { node: gateway, topic, channel, conn });
        let source = open.source_of(message.id);
        if b.is_poison(message.number) && !own.is_some_and(|_| b.gives_up(worker, message)) {
            let crash = BrokerEvent::CrashAtGateway { consumer, session, number: message.number };
            self.broker_later(CRASH_AFTER, gateway, crash);
        }
        let answers = match own {
            Some(own) => {
                b.counters.through_legs += 1;
                let from = source.and_then(|leg| b.gateways.leg(leg)).map_or(own, |leg| leg.to());
                self.work_at_own_port(b, own, from, message)
            }
            None => self.work_on(b, worker, (topic, channel), message),
        };
        for (after, answer) in answers {
            let done = BrokerEvent::JobDone { consumer, session, id: message.id, answer };
            self.broker_later(after, gateway, done);
        }
    }

    /// Passes a consumer's answer on, unless its session has ended since the delivery.
    pub(super) fn job_done(
        &mut self,
        b: &mut Brokers,
        key: SessionKey,
        number: u32,
        id: u64,
        answer: Answer,
    ) {
        let Some(session) = b.gateways.session(key).filter(|it| it.number() == number) else {
            return;
        };
        let worker = (key.gateway, session.conn());
        let now = self.broker_now(key.gateway).mono;
        if session.answer_lease(id, answer, now) {
            self.report_leases(b, key);
        } else if let Some(leg) = session.answer(id, answer, now) {
            self.send_command(b, leg, Command::Answer(id, answer));
        } else {
            b.counters.late_answers += 1;
        }
        b.note_sent_answer(worker, id, answer, self.now);
        self.settle_session(b, key, Vec::new());
    }

    /// Asks the nodes for no more messages for a consumer.
    pub(super) fn begin_closing(&mut self, b: &mut Brokers, key: SessionKey) {
        let legs = b.gateways.session(key).map(Session::begin_closing);
        for leg in legs.unwrap_or_default() {
            self.send_command(b, leg, Command::Close);
        }
    }

    /// Ends the connection of a session's consumer, and so the session.
    pub(super) fn close_consumer(&mut self, b: &mut Brokers, key: SessionKey) {
        if !b.plan.gateway {
            self.disconnect(b, key.gateway, |it| it.consumer == key.consumer && it.leg.is_none());
            self.settle_broker(b, key.gateway);
        } else {
            self.end_session(b, key);
        }
    }

    /// Ends a session. Its gateway gives back the messages that the consumer has not got.
    pub(super) fn end_session(&mut self, b: &mut Brokers, key: SessionKey) {
        self.report_worker(b, key, Session::last_worker_state);
        if let Some(session) = b.gateways.session(key) {
            session.lose_leases(self.broker_now(key.gateway).mono);
            // The connection of a lookup consumer outlasts its legs.
            let worker = session.own_conn().is_none().then(|| (key.gateway, session.conn()));
            b.note_lost_workers(|it| Some(it) == worker);
        }
        self.report_leases(b, key);
        self.begin_closing(b, key);
        let Some(mut session) = b.gateways.remove_session(key) else { return };
        let mut steps = Vec::new();
        session.end();
        session.settle(self.broker_now(key.gateway).mono, &mut steps);
        for step in steps {
            self.carry_out_step(b, key, step);
        }
        for number in session.legs() {
            if session.is_leg_closed(number) {
                self.send_command(b, number, Command::End);
            } else if let Some(leg) = b.gateways.leg(number) {
                leg.set_returning(true);
            }
        }
    }

    /// Begins the stop of a gateway. Each session ends once its consumer has answered.
    pub(super) fn stop_gateway(
        &mut self,
        b: &mut Brokers,
        gateway: usize,
        end_of_new_jobs: Moment,
    ) {
        b.hosts[gateway].is_gateway_stopping = true;
        for key in b.gateways.sessions_at(gateway) {
            if let Some(session) = b.gateways.session(key) {
                session.begin_stop(end_of_new_jobs);
            }
            self.settle_session(b, key, Vec::new());
        }
    }

    /// Ends the sessions and the legs of a gateway whose process has ended.
    pub(super) fn end_gateway(&mut self, b: &mut Brokers, gateway: usize) {
        b.hosts[gateway].is_gateway_stopping = false;
        b.hosts[gateway].member_watch = MemberWatch::default();
        b.lookup_consumers.notes.remove(&gateway);
        b.note_lost_workers(|(node, _)| node == gateway);
        for key in b.gateways.sessions_at(gateway) {
            b.gateways.remove_session(key);
        }
        self.end_legs_of_process(b, gateway);
    }
}
