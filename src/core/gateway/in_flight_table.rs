//! The messages that a client of a gateway has, and those that wait for it.
//!
//! The client never has more messages than its RDY, and never two with one id. A message waits here
//! if its credit was withdrawn while it was under way, or if the client has its id from another
//! node, as happens with stock nsqds.
//!
//! A waiting message soon goes back to its node, because other consumers may be idle. That costs no
//! attempt. Stock nsqds would count one, so their messages wait for a quarter of their timeout
//! first.
//!
//! The leg to a home at a node's own port is the exception: it acts as a direct connection, on
//! which a message may cross a lower RDY. Waiting here would block the message's key.

mod leases;

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::time::Duration;

use grapevine_leases::{JobLease, WorkerLeases};
use grapevine_protocol::frame::Message;
use grapevine_protocol::{MessageId, Moment};
use rustc_hash::FxHashMap;

use crate::credits::{Credits, NodeId, ReadyUpdate, Terms, VISIT};

/// Most messages that wait. Further ones go back at once.
const WAITING_MAX: usize = 4_096;

/// After a longer wait, a message's timeout at its node begins anew.
const UNNOTICED_WAIT: Duration = Duration::from_millis(50);

/// How long a message waits for credit if its return costs no attempt. A quick job ends sooner.
const CREDIT_WAIT_MAX: Duration = Duration::from_millis(50);

/// The time after a stall in which the gateway reads what was in its sockets.
const STALE_TIME: Duration = Duration::from_millis(250);

/// A leg to a node that no longer has the topic ends after this time without a message.
pub const UNLISTED_IDLE_MAX: Duration = Duration::from_secs(5);

/// The longest timeout that is taken from a node: a year.
const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Work for the owner of the connections.
#[derive(Debug, Eq, PartialEq)]
pub enum Step {
    /// Send a message to the client.
    Deliver(Message),
    /// Send TOUCH to a node.
    Touch(NodeId, MessageId),
    /// Tell a node that the client has not seen a message.
    GiveBack(NodeId, MessageId),
    /// Tell a node that the gateway has taken the lease of a message over.
    TakeLease(NodeId, MessageId),
    /// Send RDY to a node.
    Ready(ReadyUpdate),
}

/// When a node takes its messages back. Nodes may differ in that.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    message: Duration,
    /// How long TOUCH can keep a message.
    max: Duration,
    /// Whether the node takes an unseen message back without counting an attempt.
    has_free_returns: bool,
}

impl Timeouts {
    /// The `msg_timeout` of a leg, and the `max_msg_timeout` of its node.
    pub fn new(message: Duration, max: Duration) -> Self {
        Self {
            message: message.min(NODE_TIMEOUT_MAX),
            max: max.min(NODE_TIMEOUT_MAX),
            has_free_returns: false,
        }
    }

    /// Notes whether the node takes an unseen message back without counting an attempt.
    #[must_use]
    pub const fn with_free_returns(self, has_free_returns: bool) -> Self {
        Self { has_free_returns, ..self }
    }
}

/// Where a message of the client came from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Source {
    Node(NodeId),
    /// The node is gone. `has_replicas`: another node may deliver the same message.
    Lost {
        has_replicas: bool,
    },
}

#[derive(Clone, Copy, Debug)]
struct Delivered {
    source: Source,
    /// Two nodes may give out the same id, so only this tells their messages apart.
    timestamp: i64,
    deadline: Moment,
    /// The latest deadline that TOUCH can give it.
    deadline_max: Moment,
    timeout: Duration,
}

impl Delivered {
    fn new(node: NodeId, timeouts: Timeouts, arrived: Moment, now: Moment) -> Self {
        Self {
            source: Source::Node(node),
            timestamp: 0,
            deadline: now + timeouts.message,
            deadline_max: arrived + timeouts.max,
            timeout: timeouts.message,
        }
    }

    const fn with_timestamp(self, timestamp: i64) -> Self {
        Self { timestamp, ..self }
    }

    /// Whether `message`, which has the same id, is this one after it has moved to another node.
    fn has_moved_as(&self, message: &Message) -> bool {
        self.source == Source::Lost { has_replicas: true } && self.timestamp == message.timestamp
    }
}

#[derive(Debug)]
struct Waiting {
    node: NodeId,
    arrived: Moment,
    timeouts: Timeouts,
    message: Message,
}

/// The messages and the credits of one client.
#[derive(Debug)]
pub struct InFlightTable {
    credits: Credits,
    /// The client's RDY.
    client_ready: usize,
    /// The nodes that want the client to have one message at a time.
    isolating: Vec<NodeId>,
    is_closing: bool,
    /// Whether a message is delivered even if its credit was withdrawn while it was under way.
    passes_late: bool,
    delivered: FxHashMap<MessageId, Delivered>,
    /// Number of deliveries that the owner has not counted yet.
    deliveries: u64,
    /// Number of delivered messages whose nodes are gone.
    lost: usize,
    /// The leases of those that have moved as planned.
    leases: WorkerLeases,
    /// Their states that the nodes do not know yet.
    lease_reports: Vec<JobLease>,
    /// The steps that free a credit at a node, and so must follow its lower RDY.
    returns: Vec<Step>,
    /// No delivered message times out earlier.
    next_timeout: Moment,
    waiting: VecDeque<Waiting>,
    /// The messages that have arrived before this go back, because the process has stood still.
    stale_until: Moment,
    /// Of each node that is connected.
    timeouts: FxHashMap<NodeId, Timeouts>,
}

impl Default for InFlightTable {
    fn default() -> Self {
        Self {
            credits: Credits::new(VISIT),
            client_ready: 0,
            isolating: Vec::new(),
            is_closing: false,
            passes_late: false,
            delivered: FxHashMap::default(),
            deliveries: 0,
            lost: 0,
            leases: WorkerLeases::default(),
            lease_reports: Vec::new(),
            returns: Vec::new(),
            next_timeout: Moment::MAX,
            waiting: VecDeque::new(),
            stale_until: Moment::default(),
            timeouts: FxHashMap::default(),
        }
    }
}

impl InFlightTable {
    /// Delivers messages that were under way when the client lowered its RDY.
    pub const fn pass_late_messages(&mut self) {
        self.passes_late = true;
    }

    /// Notes that the process has woken up from a stall `at` this time. The nodes may have given
    /// their messages to others since, or have cancelled them. So these must be sent again.
    pub fn note_stall(&mut self, at: Moment) {
        self.stale_until = at + STALE_TIME;
    }

    /// Adds a leg. Its id is greater than those of all earlier legs.
    pub fn opened(&mut self, node: NodeId, terms: Terms, timeouts: Timeouts) {
        self.timeouts.insert(node, timeouts);
        self.credits.opened(node, terms);
    }

    /// See [`Credits::begin_with`].
    pub fn begin_with(&mut self, order: impl IntoIterator<Item = NodeId>) {
        self.credits.begin_with(order);
    }

    /// See [`Credits::set_wanted`].
    pub fn set_wanted(&mut self, node: NodeId, is_wanted: bool) {
        self.credits.set_wanted(node, is_wanted);
    }

    /// Notes the end of a leg. Its messages keep their credits until they are answered or time out.
    pub fn lost(&mut self, node: NodeId, has_replicas: bool) {
        self.credits.closed(node);
        self.timeouts.remove(&node);
        self.set_isolated(node, false);
        self.waiting.retain(|waiting| waiting.node != node);
        for delivered in
            self.delivered.values_mut().filter(|delivered| delivered.source == Source::Node(node))
        {
            delivered.source = Source::Lost { has_replicas };
            self.lost += 1;
        }
        debug_assert_eq!(
            self.lost,
            self.delivered
                .values()
                .filter(|delivered| matches!(delivered.source, Source::Lost { .. }))
                .count()
        );
    }

    /// Takes the client's RDY.
    pub const fn set_ready(&mut self, count: usize) {
        self.client_ready = count;
    }

    /// Notes whether a node wants the client to have one message at a time, from all nodes
    /// together. It does so while it looks for the job that crashes workers.
    pub fn set_isolated(&mut self, node: NodeId, is_isolated: bool) {
        self.isolating.retain(|it| *it != node);
        if is_isolated {
            self.isolating.push(node);
        }
    }

    /// Whether the client has exactly one message, which is then to blame if the client crashes.
    pub fn has_one_message(&self) -> bool {
        self.delivered.len() == 1
    }

    /// Whether the client asks for messages.
    pub const fn is_ready(&self) -> bool {
        self.client_ready > 0 && !self.is_closing
    }

    /// How many messages the client may have.
    pub fn ready(&self) -> usize {
        if self.isolating.is_empty() { self.client_ready } else { self.client_ready.min(1) }
    }

    /// Opens no more credits. Messages that are under way are still delivered.
    pub const fn close(&mut self) {
        self.is_closing = true;
    }

    /// Delivers nothing more. Waiting messages go back.
    pub const fn end(&mut self) {
        self.client_ready = 0;
        self.passes_late = false;
        self.is_closing = true;
    }

    /// Notes a ready notification of a node.
    pub fn notified(&mut self, node: NodeId) {
        self.credits.notified(node);
    }

    /// Notes an idle notification of a node.
    pub fn notified_idle(&mut self, node: NodeId, now: Moment) {
        self.credits.notified_idle(node, now);
    }

    /// Lets `offer` name the messages that have arrived from a node, by id and timestamp. Takes
    /// those that the client may have at once and whose ids it does not have, and returns their
    /// number. A message that is refused must be passed to [`arrived`](Self::arrived).
    pub fn admit(
        &mut self,
        node: NodeId,
        now: Moment,
        offer: impl FnOnce(&mut dyn FnMut(MessageId, i64) -> bool),
    ) -> usize {
        if !self.waiting.is_empty() || now < self.stale_until {
            return 0;
        }
        let timeouts = *self.timeouts.get(&node).expect("only open legs are read");
        let delivered = Delivered::new(node, timeouts, now, now);
        let before = self.delivered.len();
        let ready = self.ready();
        offer(&mut |id, timestamp| {
            let has_credit = self.passes_late || self.delivered.len() < ready;
            match self.delivered.entry(id) {
                Entry::Vacant(entry) if has_credit => {
                    entry.insert(delivered.with_timestamp(timestamp))
                }
                Entry::Vacant(_) | Entry::Occupied(_) => return false,
            };
            true
        });
        let count = self.delivered.len() - before;
        if count > 0 {
            self.deliveries += count as u64;
            self.next_timeout = self.next_timeout.min(delivered.deadline);
            self.credits.received(node, count, now);
        }
        count
    }

    /// Delivers a message of a node, or lets it wait.
    pub fn arrived(
        &mut self,
        node: NodeId,
        message: Message,
        now: Moment,
        step: &mut impl FnMut(Step),
    ) {
        if self.admit(node, now, |admits| _ = admits(message.id, message.timestamp)) > 0 {
            return step(Step::Deliver(message));
        }
        self.forget_timed_out(node, &message, now);
        self.credits.received(node, 1, now);
        let timeouts = *self.timeouts.get(&node).expect("only open legs are read");
        let waiting = Waiting { node, arrived: now, timeouts, message };
        if self.waiting.is_empty() && self.has_credit_for(&waiting) {
            self.deliver(waiting, now, step);
        } else if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(waiting);
        } else {
            step(self.give_back(&waiting, now));
        }
    }

    /// A node sends a message again when its earlier delivery has timed out there.
    fn forget_timed_out(&mut self, node: NodeId, message: &Message, now: Moment) {
        if self
            .delivered
            .get(&message.id)
            .is_some_and(|delivered| delivered.source == Source::Node(node))
        {
            self.answered(message.id, now);
        }
        // First deliveries need no search.
        let is_same = |it: &Waiting| it.node == node && it.message.id == message.id;
        if message.attempts != 1
            && let Some(index) = self.waiting.iter().position(is_same)
        {
            self.waiting.remove(index);
            self.credits.answered(node, 1, now);
        }
    }

    /// Frees the credit of a message. Returns its node; `None` if the message is not in flight.
    pub fn answered(&mut self, id: MessageId, now: Moment) -> Option<NodeId> {
        let Source::Node(node) = self.delivered.remove(&id)?.source else {
            self.forget_lost(id);
            return None;
        };
        self.credits.answered(node, 1, now);
        Some(node)
    }

    /// Begins the timeout of a message anew. Returns as [`answered`](Self::answered).
    pub fn touched(&mut self, id: MessageId, now: Moment) -> Option<NodeId> {
        let delivered = self.delivered.get_mut(&id)?;
        delivered.deadline = (now + delivered.timeout).min(delivered.deadline_max);
        self.next_timeout = self.next_timeout.min(delivered.deadline);
        match delivered.source {
            Source::Node(node) => Some(node),
            Source::Lost { .. } => None,
        }
    }

    /// Handles timeouts, delivers waiting messages, and moves credits.
    pub fn settle(&mut self, now: Moment, step: &mut impl FnMut(Step)) {
        if self.next_timeout <= now {
            let late = self.delivered.iter().filter(|(_, delivered)| delivered.deadline <= now);
            for id in Vec::from_iter(late.map(|(&id, _)| id)) {
                self.answered(id, now);
            }
            let deadlines = self.delivered.values().map(|delivered| delivered.deadline);
            self.next_timeout = deadlines.min().unwrap_or(Moment::MAX);
        }
        let mut returns = std::mem::take(&mut self.returns);
        for waiting in std::mem::take(&mut self.waiting) {
            if self.has_credit_for(&waiting) {
                self.deliver(waiting, now, step);
            } else if self.is_closing || self.leaves_at(&waiting) <= now {
                returns.push(self.give_back(&waiting, now));
            } else {
                self.waiting.push_back(waiting);
            }
        }
        debug_assert_eq!(
            self.credits.in_flight() + self.lost,
            self.delivered.len() + self.waiting.len(),
            "each message has a credit at its node, unless that node is gone"
        );
        // CLS stops the nodes. A RDY after it would be in vain.
        if !self.is_closing {
            self.credits.allow(self.ready().saturating_sub(self.lost));
            for update in self.credits.take_updates(now) {
                step(Step::Ready(update));
            }
        }
        // After the lower RDYs, or a node would send the same messages again.
        for it in returns {
            step(it);
        }
    }

    /// When a waiting message goes back to its node.
    fn leaves_at(&self, waiting: &Waiting) -> Moment {
        let longest = waiting.timeouts.message / 4;
        // While the client has its id, the node would only send it again.
        if !waiting.timeouts.has_free_returns || self.delivered.contains_key(&waiting.message.id) {
            waiting.arrived + longest
        } else if self.is_stale(waiting) {
            self.stale_until
        } else if self.ready() == 0 {
            waiting.arrived
        } else {
            waiting.arrived + longest.min(CREDIT_WAIT_MAX)
        }
    }

    /// When [`settle`](Self::settle) is due.
    pub fn next_due(&self) -> Moment {
        let credits = self.credits.next_due().filter(|_| !self.is_closing);
        let waiting = self.waiting.iter().map(|it| self.leaves_at(it));
        credits.into_iter().chain(waiting).fold(self.next_timeout, Moment::min)
    }

    /// Whether the client has a message of a node that is connected. `None`: any message that it
    /// can still answer.
    pub fn has_any_of(&self, node: Option<NodeId>) -> bool {
        match node {
            Some(node) => {
                self.delivered.values().any(|delivered| delivered.source == Source::Node(node))
            }
            None => self.delivered.len() > self.lost || !self.leases.is_empty(),
        }
    }

    /// Whether the client has a message of this id, or one waits for it.
    pub fn has(&self, id: MessageId) -> bool {
        self.delivered.contains_key(&id) || self.waiting.iter().any(|it| it.message.id == id)
    }

    /// Number of messages that the client has.
    pub fn delivered(&self) -> usize {
        self.delivered.len()
    }

    /// Takes the number of deliveries since the last call.
    pub const fn take_deliveries(&mut self) -> u64 {
        std::mem::replace(&mut self.deliveries, 0)
    }

    pub(crate) fn delivered_ids(&self) -> impl Iterator<Item = MessageId> {
        self.delivered.keys().copied()
    }

    /// Number of messages that wait for the client.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// A stock nsqd cancels no jobs, and would count an attempt.
    fn is_stale(&self, waiting: &Waiting) -> bool {
        waiting.arrived < self.stale_until && waiting.timeouts.has_free_returns
    }

    fn has_credit_for(&self, waiting: &Waiting) -> bool {
        match self.delivered.get(&waiting.message.id) {
            _ if self.is_stale(waiting) => false,
            // The client's answer to the job that it has would end this other one.
            Some(delivered) if !delivered.has_moved_as(&waiting.message) => false,
            _ if self.passes_late => true,
            None => self.delivered.len() < self.ready(),
            // The client still has the lost one, so no other message may take its credit.
            Some(_) => self.delivered.len() <= self.ready(),
        }
    }

    fn deliver(&mut self, waiting: Waiting, now: Moment, step: &mut impl FnMut(Step)) {
        let Waiting { node, arrived, timeouts, message } = waiting;
        if now.since(arrived) > UNNOTICED_WAIT {
            step(Step::Touch(node, message.id));
        }
        let delivered =
            Delivered::new(node, timeouts, arrived, now).with_timestamp(message.timestamp);
        self.next_timeout = self.next_timeout.min(delivered.deadline);
        if let Some(replaced) = self.delivered.insert(message.id, delivered) {
            debug_assert!(replaced.has_moved_as(&message));
            self.forget_lost(message.id);
        }
        debug_assert!(
            self.passes_late || self.delivered.len() <= self.ready(),
            "a delivery beyond RDY"
        );
        self.deliveries += 1;
        step(Step::Deliver(message));
    }

    fn give_back(&mut self, waiting: &Waiting, now: Moment) -> Step {
        self.credits.answered(waiting.node, 1, now);
        Step::GiveBack(waiting.node, waiting.message.id)
    }
}

#[cfg(test)]
mod history_tests;

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(4);
    const ID: fn(u64) -> MessageId = MessageId::from_u64;

    fn at(ms: u64) -> Moment {
        Moment(1) + Duration::from_millis(ms)
    }

    /// Two nodes, and a client with this RDY.
    fn in_flight_table(ready: usize) -> InFlightTable {
        table_with(ready, false)
    }

    fn table_with(ready: usize, has_free_returns: bool) -> InFlightTable {
        let mut in_flight_table = InFlightTable::default();
        for node in 0..2 {
            in_flight_table.opened(
                node,
                Terms { ready_max: 99, rings: true },
                Timeouts::new(TIMEOUT, TIMEOUT * 2).with_free_returns(has_free_returns),
            );
        }
        in_flight_table.set_ready(ready);
        settle(&mut in_flight_table, 0);
        in_flight_table
    }

    fn message(id: u64) -> Message {
        Message { timestamp: 0, attempts: 1, id: ID(id), body: "x".into() }
    }

    /// Returns whether the client gets the message at once.
    fn arrive(in_flight_table: &mut InFlightTable, node: NodeId, id: u64) -> bool {
        let mut steps = Vec::new();
        in_flight_table.arrived(node, message(id), at(0), &mut |step| steps.push(step));
        steps == [Step::Deliver(message(id))]
    }

    /// The steps that concern messages.
    fn settle(in_flight_table: &mut InFlightTable, ms: u64) -> Vec<Step> {
        let mut steps = Vec::new();
        in_flight_table.settle(at(ms), &mut |step| steps.push(step));
        steps.retain(|step| !matches!(step, Step::Ready(_)));
        steps
    }

    #[test]
    fn a_message_beyond_rdy_waits_for_credit_and_gets_its_whole_timeout() {
        let mut in_flight_table = in_flight_table(1);
        assert!(arrive(&mut in_flight_table, 0, 1) && !arrive(&mut in_flight_table, 1, 2));
        assert_eq!(settle(&mut in_flight_table, 500), []);
        assert_eq!(in_flight_table.answered(ID(1), at(500)), Some(0));
        assert_eq!(
            settle(&mut in_flight_table, 500),
            [Step::Touch(1, ID(2)), Step::Deliver(message(2))]
        );
    }

    #[test]
    fn a_message_without_credit_goes_back_after_a_quarter_of_its_timeout() {
        let mut in_flight_table = in_flight_table(1);
        in_flight_table.set_ready(0);
        assert!(!arrive(&mut in_flight_table, 0, 1));
        assert_eq!(
            (settle(&mut in_flight_table, 999), in_flight_table.next_due()),
            (vec![], at(1_000))
        );
        assert_eq!(settle(&mut in_flight_table, 1_000), [Step::GiveBack(0, ID(1))]);
    }

    #[test]
    fn a_message_whose_return_is_free_waits_only_for_a_quick_job() {
        let mut in_flight_table = table_with(1, true);
        assert!(arrive(&mut in_flight_table, 0, 1) && !arrive(&mut in_flight_table, 1, 2));
        assert_eq!(settle(&mut in_flight_table, 49), []);
        assert_eq!(settle(&mut in_flight_table, 50), [Step::GiveBack(1, ID(2))]);
    }

    #[test]
    fn after_rdy_0_a_message_goes_back_at_once_and_behind_that_rdy() {
        let mut in_flight_table = table_with(1, true);
        in_flight_table.set_ready(0);
        assert!(!arrive(&mut in_flight_table, 0, 1));
        let mut steps = Vec::new();
        in_flight_table.settle(at(0), &mut |step| steps.push(step));
        let stop = Step::Ready(ReadyUpdate { node: 0, ready: 0 });
        assert_eq!(steps, [stop, Step::GiveBack(0, ID(1))]);
    }

    #[test]
    fn on_the_leg_to_a_home_a_message_may_cross_a_lower_rdy() {
        let mut in_flight_table = in_flight_table(1);
        in_flight_table.pass_late_messages();
        in_flight_table.set_ready(0);
        assert!(arrive(&mut in_flight_table, 0, 1));
        in_flight_table.end();
        assert!(!arrive(&mut in_flight_table, 0, 2));
    }

    #[test]
    fn while_a_node_isolates_the_client_has_one_message_of_all_nodes() {
        let mut table = table_with(9, true);
        assert!(arrive(&mut table, 0, 1));
        table.set_isolated(1, true);
        assert!(!arrive(&mut table, 1, 2) && !arrive(&mut table, 0, 3));

        table.answered(ID(1), at(0));
        assert_eq!(settle(&mut table, 0), [Step::Deliver(message(2))]);
        assert!(table.has_one_message());

        table.lost(1, true);
        assert_eq!(settle(&mut table, 0), [Step::Deliver(message(3))]);
    }

    #[test]
    fn an_unwanted_node_gives_its_credits_to_the_others_and_asks_in_vain() {
        let mut table = in_flight_table(2);
        table.set_wanted(0, false);
        table.notified(0);
        let mut steps = Vec::new();
        table.settle(at(0), &mut |step| steps.push(step));
        let ready = |node, ready| Step::Ready(ReadyUpdate { node, ready });
        assert_eq!(steps, [ready(0, 0), ready(1, 2)]);
        assert_eq!(table.next_due(), Moment::MAX);
    }

    #[test]
    fn equal_ids_of_two_nodes_come_one_after_the_other() {
        let mut in_flight_table = in_flight_table(9);
        assert!(arrive(&mut in_flight_table, 0, 1) && !arrive(&mut in_flight_table, 1, 1));
        assert_eq!(in_flight_table.answered(ID(1), at(0)), Some(0));
        assert_eq!(settle(&mut in_flight_table, 0), [Step::Deliver(message(1))]);
        assert_eq!(in_flight_table.answered(ID(1), at(0)), Some(1));
    }

    #[test]
    fn a_replica_of_a_lost_message_passes_and_one_that_only_has_its_id_waits() {
        for has_replicas in [true, false] {
            let mut in_flight_table = in_flight_table(9);
            arrive(&mut in_flight_table, 0, 1);
            in_flight_table.lost(0, has_replicas);
            assert_eq!(arrive(&mut in_flight_table, 1, 1), has_replicas);
            assert_eq!(in_flight_table.answered(ID(1), at(0)), has_replicas.then_some(1));
        }
    }

    #[test]
    fn another_job_with_the_id_of_a_lost_message_waits_for_the_answer_to_that_one() {
        let other = || Message { timestamp: 1, ..message(1) };
        let mut in_flight_table = in_flight_table(9);
        arrive(&mut in_flight_table, 0, 1);
        in_flight_table.arrived(1, other(), at(0), &mut |step| panic!("{step:?}"));
        in_flight_table.lost(0, true);
        assert_eq!(settle(&mut in_flight_table, 0), []);

        assert_eq!(in_flight_table.answered(ID(1), at(0)), None);
        assert_eq!(settle(&mut in_flight_table, 0), [Step::Deliver(other())]);
    }

    #[test]
    fn a_message_of_a_lost_node_keeps_its_credit_until_its_timeout() {
        let mut in_flight_table = in_flight_table(1);
        arrive(&mut in_flight_table, 0, 1);
        in_flight_table.lost(0, true);
        assert_eq!(in_flight_table.touched(ID(1), at(1_000)), None);
        for (ms, ready) in [(4_999, None), (5_000, Some(ReadyUpdate { node: 1, ready: 1 }))] {
            let mut steps = Vec::new();
            in_flight_table.settle(at(ms), &mut |step| steps.push(step));
            assert_eq!(steps.pop(), ready.map(Step::Ready));
        }
    }

    #[test]
    fn a_replica_of_a_lost_message_frees_no_credit_for_another_message() {
        let mut in_flight_table = in_flight_table(1);
        assert!(arrive(&mut in_flight_table, 0, 1) && !arrive(&mut in_flight_table, 1, 2));
        in_flight_table.lost(0, true);
        arrive(&mut in_flight_table, 1, 1);
        assert_eq!(settle(&mut in_flight_table, 0), [Step::Deliver(message(1))]);
    }

    #[test]
    fn a_message_that_its_node_sends_again_waits_once() {
        let mut in_flight_table = in_flight_table(1);
        assert!(arrive(&mut in_flight_table, 0, 1) && !arrive(&mut in_flight_table, 1, 2));
        let again = || Message { attempts: 2, ..message(2) };
        in_flight_table.arrived(1, again(), at(0), &mut |step| panic!("{step:?}"));
        in_flight_table.answered(ID(1), at(0));
        assert_eq!(settle(&mut in_flight_table, 0), [Step::Deliver(again())]);
        assert_eq!(settle(&mut in_flight_table, 1_000), [], "a REQ would take it from the client");
    }

    #[test]
    fn a_node_that_ignores_rdy_fills_no_memory() {
        let mut in_flight_table = in_flight_table(1);
        assert_eq!((0..10_000).filter(|&id| arrive(&mut in_flight_table, 0, id)).count(), 1);
        assert_eq!(in_flight_table.waiting(), WAITING_MAX);
    }
}
