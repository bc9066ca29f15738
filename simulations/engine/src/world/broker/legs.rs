//! The legs between gateways and nodes: they open, carry commands and frames, stall and end.

use std::time::Duration;

use grapevine_broker::{Pulled, Topology, WorkerState};
use grapevine_gateway::{Step, leg_creates_channel};
use grapevine_protocol::Moment;
use grapevine_protocol::frame::Notification;

use super::{BrokerEvent, Result};
use crate::broker::clients::{Conn, Consumer, Reply};
use crate::broker::gateways::{Command, Frame, Leg, Pipe, SessionKey};
use crate::broker::process::{Answer, Delivered, Nearness};
use crate::broker::{Brokers, LocalTopic, Subscription};
use crate::network::RETRY_NS;
use crate::oracle::violation;
use crate::world::{STANDSTILL, World, nanos};

/// Time on the leg to a gateway's own node, which is in memory, in ns.
const OWN_DELAY_NS: u64 = 20_000;

/// Longest time that a leg may make no progress; `LEG_HEARTBEAT` of `src/node/gateway`.
const STALL_MAX: Duration = Duration::from_secs(60);

/// A consumer that has waited for this long has had the time to bring its credit to a node.
const IDLE_TIME_MIN: Duration = Duration::from_millis(200);

/// Whether the next items of a leg arrive.
enum Passage {
    Open,
    /// The receiver's process is paused.
    Paused,
    /// The network lets nothing through, or one of the machines is off.
    Blocked,
}

impl World<'_> {
    /// Lets a gateway subscribe at a node for a consumer, if it reaches the node.
    pub(super) fn open_leg(&mut self, b: &mut Brokers, key: SessionKey, node: usize) -> Result {
        let SessionKey { consumer, gateway } = key;
        let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
        let is_reached =
            node == gateway || self.network.connects(gateway, node) && self.takes_connections(node);
        let accepts = b.hosts[node].process.as_ref().is_some_and(|process| {
            !process.is_exiting && (process.has_topic(topic) || process.may_create())
        });
        let processes = [gateway, node].map(|it| (self.nodes[it].id, self.nodes[it].epoch));
        // A real tunnel between such processes ends as soon as it is open.
        let is_lost = b.hosts[gateway].member_watch.lost().has_process(&processes[1])
            || b.hosts[node].member_watch.lost().has_process(&processes[0]);
        if !is_reached || !accepts || is_lost || !self.nodes[node].is_up() {
            return Ok(());
        }

        let [own_zone, zone] = [gateway, node].map(|it| self.plan.topology_zone(it));
        let is_of_lookup = !b.plan.gateway;
        let mut topology = Topology::default();
        if !is_of_lookup {
            topology = topology.behind(Topology::new(&own_zone, ""));
        }
        let locality = Topology::new(&zone, "").locality_of_leg(topology);
        let nearness = Nearness { locality, is_at_own_gateway: node == gateway };
        let number = b.gateways.next_number();
        let state = Conn { consumer, topic, channel, is_pull_scheduled: false, leg: Some(number) };
        let conn = match is_of_lookup {
            true => self.subscribe_lookup_leg(b, key, node, state, nearness)?,
            false => self.open_connection(b, node, state, 0, nearness)?,
        };
        let Some(conn) = conn else { return Ok(()) };
        let to = Subscription { node, topic, channel, conn };
        b.gateways.add_leg(number, Leg::new(consumer, gateway, to, processes));
        let now = self.broker_now(gateway).mono;
        if let Some(session) = b.gateways.session(key) {
            session.add_leg(number, node, b.plan.msg_timeout, now);
        }
        // As at a real node, the first pull comes before the first RDY.
        self.consumer_pulls(b, node, conn)
    }

    /// Returns the number of the connection, unless the node lacks the channel.
    fn subscribe_lookup_leg(
        &mut self,
        b: &mut Brokers,
        key: SessionKey,
        node: usize,
        state: Conn,
        nearness: Nearness,
    ) -> Result<Option<u64>> {
        self.may_have_leg(b, key)?;
        let at = LocalTopic { node, topic: state.topic };
        let has_channel = |b: &Brokers| {
            let process = b.hosts[node].process.as_ref();
            process.is_some_and(|it| it.channels(at.topic).contains(&state.channel))
        };
        let was_there = has_channel(b);
        if leg_creates_channel(false, true) {
            self.create_for_consumer(b, at, state.channel);
        }
        if !has_channel(b) {
            return Ok(None);
        }
        self.has_created_nothing(at, state.channel, was_there)?;
        Ok(self.subscribe_to_channel(b, node, state, 0, nearness))
    }

    fn delay_on_leg(&mut self, from: usize, to: usize) -> u64 {
        if from == to { OWN_DELAY_NS } else { self.network.stream_delay(from, to) }
    }

    pub(super) fn send_command(&mut self, b: &mut Brokers, number: u32, command: Command) {
        let Some(leg) = b.gateways.leg(number) else { return };
        let delay = self.delay_on_leg(leg.gateway(), leg.to().node);
        if leg.commands().send(command, self.now, delay) {
            self.broker_after(Duration::from_nanos(delay), BrokerEvent::Commands { leg: number });
        }
    }

    pub(super) fn send_to_gateway(&mut self, b: &mut Brokers, number: u32, frame: Frame) {
        let Some(leg) = b.gateways.leg(number) else { return };
        let delay = self.delay_on_leg(leg.to().node, leg.gateway());
        if leg.frames().send(frame, self.now, delay) {
            self.broker_after(Duration::from_nanos(delay), BrokerEvent::Frames { leg: number });
        }
    }

    fn passage(&self, from: usize, to: usize) -> Passage {
        let is_off = self.nodes[from].is_powered_off || self.nodes[to].is_powered_off;
        if from != to && (is_off || !self.network.connects(from, to)) {
            Passage::Blocked
        } else if self.nodes[to].is_paused() {
            Passage::Paused
        } else {
            Passage::Open
        }
    }

    /// Takes out what has arrived in a pipe, and schedules `again` for the rest. `None`: the pipe
    /// has stalled for too long.
    fn receive_on_leg<T>(
        &mut self,
        pipe: &mut Pipe<T>,
        (from, to): (usize, usize),
        again: BrokerEvent,
    ) -> Option<Vec<T>> {
        let (arrived, pause_min) = match self.passage(from, to) {
            Passage::Open => (pipe.receive(self.now), 0),
            Passage::Paused => (Vec::new(), nanos(STANDSTILL)),
            Passage::Blocked if pipe.stall(self.now) < nanos(STALL_MAX) => (Vec::new(), RETRY_NS),
            Passage::Blocked => return None,
        };
        if let Some(at) = pipe.next_arrival() {
            let pause = at.saturating_sub(self.now).max(pause_min);
            self.broker_after(Duration::from_nanos(pause), again);
        }
        Some(arrived)
    }

    /// Lets a node run the commands that have arrived on a leg.
    pub(super) fn commands_arrive(&mut self, b: &mut Brokers, number: u32) -> Result {
        let Some(leg) = b.gateways.leg(number) else { return Ok(()) };
        let way = (leg.gateway(), leg.to().node);
        let again = BrokerEvent::Commands { leg: number };
        let Some(commands) = self.receive_on_leg(leg.commands(), way, again) else {
            self.break_leg(b, number);
            return Ok(());
        };
        commands.into_iter().try_for_each(|command| self.run_command(b, number, command))
    }

    fn run_command(&mut self, b: &mut Brokers, number: u32, command: Command) -> Result {
        let Some(leg) = b.gateways.leg(number) else { return Ok(()) };
        let to = leg.to();
        let Subscription { node, conn, .. } = to;
        // The node may have closed the leg. A later process gives its number to another connection.
        let is_open = b.clients.conns.get(&(node, conn)).is_some_and(|it| it.leg == Some(number));
        let Some(process) = b.hosts[node].process.as_mut().filter(|_| is_open) else {
            return Ok(());
        };
        match command {
            Command::Ready(ready) => {
                leg.notifier().ready_changed();
                process.set_ready(to, ready);
                self.pull_soon(b, node, conn);
            }
            Command::Answer(id, answer) => {
                let incarnation = self.nodes[node].incarnation;
                let number = leg.number_of(id);
                leg.note_answer(number, answer);
                self.consumer_answers(b, Reply { node, incarnation, conn, id, number, answer })?;
            }
            Command::Worker(state) => {
                leg.notifier().enable_isolation();
                process.set_worker_state(to, state);
                if state == WorkerState::Dismissed {
                    b.jobs.dismissed(to);
                }
                self.pull_soon(b, node, conn);
            }
            Command::LeaseTaken(id) => {
                process.leave_lease_to_gateway(to, id);
                self.pull_soon(b, node, conn);
            }
            Command::Close => {
                process.set_ready(to, 0);
                self.send_to_gateway(b, number, Frame::Closed);
                self.pull_soon(b, node, conn);
            }
            Command::End => self.close_at_node(b, number, node),
        }
        Ok(())
    }

    /// Lets a gateway read the frames that have arrived on a leg.
    pub(super) fn frames_arrive(&mut self, b: &mut Brokers, number: u32) {
        let Some(leg) = b.gateways.leg(number) else { return };
        let gateway = leg.gateway();
        let key = leg.session();
        let way = (leg.to().node, gateway);
        let is_returning = leg.is_returning();
        let again = BrokerEvent::Frames { leg: number };
        let Some(frames) = self.receive_on_leg(leg.frames(), way, again) else {
            return self.break_leg(b, number);
        };
        let now = self.broker_now(gateway).mono;
        let mut steps = Vec::new();
        let resumed_at = self.nodes[key.gateway].resumed_at;
        let woke_at = (resumed_at > b.hosts[key.gateway].up_since)
            .then(|| Moment(now.as_nanos().saturating_sub(self.now - resumed_at)));
        for &frame in &frames {
            match frame {
                Frame::Message(message) if is_returning => {
                    self.send_command(b, number, Command::Answer(message.id, Answer::Unseen));
                }
                Frame::Closed if is_returning => self.send_command(b, number, Command::End),
                Frame::End => drop(b.gateways.remove_leg(number)),
                Frame::Message(_)
                | Frame::Notification(_)
                | Frame::Isolation(_)
                | Frame::Lease(..)
                | Frame::Closed => {}
            }
            // A later session of the consumer does not know this leg, and ignores its frames.
            if let Some(session) = b.gateways.session(key) {
                if let Some(at) = woke_at {
                    session.note_stall(at);
                }
                session.receive(number, frame, now, &mut steps);
            }
        }
        if !frames.is_empty() {
            self.report_leases(b, key);
            self.settle_if_running(b, key, steps);
        }
    }

    /// Settles a session, unless its gateway is paused. The next tick then does it.
    pub(super) fn settle_if_running(&mut self, b: &mut Brokers, key: SessionKey, steps: Vec<Step>) {
        if self.nodes[key.gateway].is_up() {
            self.settle_session(b, key, steps);
        }
    }

    /// Sends the result of a pull to the gateway.
    pub(super) fn pass_to_gateway(
        &mut self,
        b: &mut Brokers,
        number: u32,
        messages: Vec<Delivered>,
        pulled: &Pulled,
    ) -> Result {
        let Some(leg) = b.gateways.leg(number) else { return Ok(()) };
        let to = leg.to();
        let consumer = leg.consumer();
        let Some(process) = &mut b.hosts[to.node].process else { return Ok(()) };
        let notification = leg.notifier().after_pull(pulled, || process.listen(to));
        if let Some(is_isolated) = leg.notifier().isolation_change(pulled) {
            self.send_to_gateway(b, number, Frame::Isolation(is_isolated));
        }
        for message in messages {
            self.check_first_delivery(b, to, message.number)?;
            let before = b.gateways.note_sent(message.number, to.channel, number);
            let before = before.map(|leg| (leg.consumer(), leg.to()));
            // If that leg is still open, the message has timed out there.
            let timed_out =
                before.filter(|(_, it)| b.clients.conns.contains_key(&(it.node, it.conn)));
            let has_one_job =
                |consumer: u32| b.plan.gateway && b.clients.consumers[consumer as usize].rdy == 1;
            let Some(leg) = b.gateways.leg(number) else { return Ok(()) };
            let is_back = leg.last_unanswered() == Some(message.number) && has_one_job(consumer);
            leg.note_sent(message);
            if is_back && timed_out.is_some_and(|(last, _)| has_one_job(last)) {
                self.passes_no_idle_consumer(b, consumer, to, message)?;
            }
            self.send_to_gateway(b, number, Frame::Message(message));
        }
        if notification == Some(Notification::Ready) {
            self.check_notification(b, to.node)?;
        }
        if let Some(notification) = notification {
            self.send_to_gateway(b, number, Frame::Notification(notification));
        }
        Ok(())
    }

    /// G1: a consumer with one job at a time gets a message back that it has let time out. That is
    /// allowed only if no other consumer of the channel is idle.
    fn passes_no_idle_consumer(
        &self,
        b: &Brokers,
        hanging: u32,
        to: Subscription,
        message: Delivered,
    ) -> Result {
        let is_calm = self.is_calm_since(b, self.now.saturating_sub(nanos(b.plan.msg_timeout)));
        // A replay takes messages back that have not timed out.
        if !is_calm || b.replays.interrupts(message.number, to.channel) {
            return Ok(());
        }
        for (key, session) in b.gateways.sessions().filter(|(key, _)| key.consumer != hanging) {
            let other = key.consumer;
            let Consumer { topic, channel, .. } = b.clients.consumers[other as usize];
            let idle = session.idle_time_at(to.node, self.broker_now(key.gateway).mono);
            let is_idle = idle >= IDLE_TIME_MIN && !b.gateways.may_hang(other, to.node);
            if (topic, channel) == (to.topic, to.channel) && is_idle {
                let what = format!(
                    "channel=c{channel} message={} hanging={hanging} idle={other} for={}ms",
                    message.number,
                    idle.as_millis()
                );
                return Err(violation("G1", "idle-first", to.node, what));
            }
        }
        Ok(())
    }

    pub(super) fn close_at_node(&mut self, b: &mut Brokers, leg: u32, node: usize) {
        self.disconnect(b, node, |conn| conn.leg == Some(leg));
        self.settle_broker(b, node);
    }

    /// Ends a leg at both ends, as their timeouts do.
    fn break_leg(&mut self, b: &mut Brokers, number: u32) {
        let Some(leg) = b.gateways.remove_leg(number) else { return };
        self.close_at_node(b, number, leg.to().node);
        if let Some(session) = b.gateways.session(leg.session()) {
            session.lose_leg(number);
        }
        self.settle_if_running(b, leg.session(), Vec::new());
    }

    /// Ends the legs that a process has opened. If its machine has lost power, all that it has sent
    /// on any leg is lost too, and the other ends hear of the end only when it is back.
    pub(super) fn end_legs_of_process(&mut self, b: &mut Brokers, index: usize) {
        let is_powered_off = self.nodes[index].is_powered_off;
        let mut opened = Vec::new();
        for (number, leg) in b.gateways.legs() {
            if is_powered_off && leg.to().node == index {
                leg.frames().clear();
            }
            if is_powered_off && leg.gateway() == index {
                leg.commands().clear();
            }
            if leg.gateway() == index {
                leg.set_returning(false);
                opened.push(number);
            }
        }
        for leg in opened {
            self.send_command(b, leg, Command::End);
        }
    }
}
