//! Sharing a consumer's limit of messages in flight among its nodes.
//!
//! Each node gets an equal share as its RDY. With more nodes than messages, they take turns.
//! Messages in flight count, so that the sum stays within the limit while shares change. Only
//! messages that a node sends while its RDY is being lowered can exceed it.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::backoff::{Appetite, Backoff, Outcome};
use crate::options::Options;

/// How long a node has its turn while others wait. Turns of go-nsq last 10 to 30 seconds, in which
/// the others send nothing.
const TURN_MAX: Duration = Duration::from_millis(100);

/// Identifies a connection of a consumer. Never reused.
pub(crate) type NodeId = u64;

/// A new RDY for a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Order {
    pub(crate) node: NodeId,
    pub(crate) ready: usize,
}

/// The nodes that a consumer is connected to, and their shares.
#[derive(Debug)]
pub(crate) struct Shares {
    in_flight_max: usize,
    turn: Duration,
    backoff: Backoff,
    nodes: Vec<Node>,
    /// Number of turns so far.
    turns: u64,
    /// Whether a node has less than its share until messages of others are answered.
    is_short: bool,
    orders: Vec<Order>,
}

#[derive(Debug)]
struct Node {
    id: NodeId,
    /// The largest RDY that it accepts.
    ready_max: usize,
    /// Its current RDY.
    ready: usize,
    /// Unanswered messages from it.
    in_flight: usize,
    /// When its RDY was set.
    since: Moment,
    /// The number of its last turn, or 0 if it had none.
    turn: u64,
}

impl Node {
    /// The part of the limit that this node has in flight, or may send at any time.
    fn claims(&self) -> usize {
        self.ready.max(self.in_flight)
    }
}

impl Shares {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            in_flight_max: options.max_in_flight,
            turn: options.rdy_redistribute_interval.min(TURN_MAX),
            backoff: Backoff::new(options),
            nodes: Vec::new(),
            turns: 0,
            is_short: false,
            orders: Vec::new(),
        }
    }

    /// Sets how many messages may be in flight.
    pub(crate) fn allow(&mut self, in_flight_max: usize, now: Moment) {
        self.in_flight_max = in_flight_max;
        self.balance(now);
    }

    /// Adds a connected node. It gets its share at once, as far as others do not use it.
    pub(crate) fn opened(&mut self, id: NodeId, ready_max: usize, now: Moment) {
        self.nodes.push(Node { id, ready_max, ready: 0, in_flight: 0, since: now, turn: 0 });
        self.balance(now);
    }

    /// Removes a node that is gone or must send no more. Its messages no longer count.
    pub(crate) fn closed(&mut self, id: NodeId, now: Moment) {
        self.nodes.retain(|node| node.id != id);
        self.balance(now);
    }

    /// Notes `count` messages from a node.
    pub(crate) fn received(&mut self, id: NodeId, count: usize) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) {
            node.in_flight += count;
        }
    }

    /// Notes that `count` messages of a node were answered or given up. `outcomes`: in order,
    /// without those that cannot change the backoff. `luck`: 0 to 1, for jitter.
    pub(crate) fn answered(
        &mut self,
        id: NodeId,
        count: usize,
        outcomes: impl IntoIterator<Item = Outcome>,
        now: Moment,
        luck: f64,
    ) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) {
            node.in_flight = node.in_flight.saturating_sub(count);
        }
        let before = self.backoff.appetite();
        for outcome in outcomes {
            self.backoff.note(outcome, now, luck);
        }
        if self.is_short || self.backoff.appetite() != before {
            self.balance(now);
        }
    }

    /// Ends the pause or the turns that are due.
    pub(crate) fn tick(&mut self, now: Moment) {
        if self.next_due().is_some_and(|due| due <= now) {
            self.backoff.tick(now);
            self.balance(now);
        }
    }

    /// When [`tick`](Self::tick) is due.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        let has_turns = (1..self.nodes.len()).contains(&self.allowed());
        let holders = self.nodes.iter().filter(|node| has_turns && node.ready > 0);
        let turns = holders.map(|node| node.since + self.turn);
        turns.chain(self.backoff.until()).min()
    }

    /// Takes the changes of RDY since the last call. Nodes that get less come first.
    pub(crate) fn take_orders(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.orders)
    }

    pub(crate) const fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    /// Whether a node waits for answers before it sends more, or soon will.
    ///
    /// Source: `IsStarved`, consumer.go (go-nsq v1.1.0).
    pub(crate) fn is_starved(&self) -> bool {
        self.nodes.iter().any(|node| node.in_flight > 0 && node.in_flight >= node.ready * 85 / 100)
    }

    const fn allowed(&self) -> usize {
        match self.backoff.appetite() {
            Appetite::Nothing => 0,
            Appetite::One if self.in_flight_max > 0 => 1,
            Appetite::One | Appetite::Full => self.in_flight_max,
        }
    }

    fn balance(&mut self, now: Moment) {
        let allowed = self.allowed();
        if allowed >= self.nodes.len() {
            self.share(allowed, now);
        } else {
            self.take_turns(allowed, now);
        }
    }

    /// Gives every node the same share. The remainder goes to the first ones.
    fn share(&mut self, allowed: usize, now: Moment) {
        let count = self.nodes.len().max(1);
        let share = |index: usize, node: &Node| {
            (allowed / count + usize::from(index < allowed % count)).min(node.ready_max)
        };
        for index in 0..self.nodes.len() {
            let share = share(index, &self.nodes[index]);
            if self.nodes[index].ready > share {
                self.order(index, share, now);
            }
        }
        self.is_short = false;
        let mut free = self.free(allowed);
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            let (share, before) = (share(index, node), node.claims());
            let ready = share.min(before + free);
            self.is_short |= ready < share;
            // Avoids a command for every single message that becomes free.
            if ready == share || node.ready == 0 || ready - node.ready >= share / 4 {
                self.order(index, ready, now);
            }
            free -= self.nodes[index].claims() - before;
        }
    }

    /// For fewer messages than nodes: some nodes may send one message each, for one turn.
    fn take_turns(&mut self, allowed: usize, now: Moment) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            let is_over = allowed == 0 || now.since(node.since) >= self.turn;
            if node.ready > 0 {
                self.order(index, usize::from(!is_over), now);
            }
        }
        let mut waiting: Vec<usize> =
            (0..self.nodes.len()).filter(|index| self.nodes[*index].ready == 0).collect();
        waiting.sort_by_key(|index| self.nodes[*index].turn);
        let places = allowed.saturating_sub(self.nodes.len() - waiting.len());
        let next = waiting.into_iter().take(places);
        let free = self.free(allowed);
        self.is_short = free < places;
        for index in next.take(free) {
            self.order(index, 1, now);
        }
    }

    fn free(&self, allowed: usize) -> usize {
        allowed.saturating_sub(self.nodes.iter().map(Node::claims).sum())
    }

    fn order(&mut self, index: usize, ready: usize, now: Moment) {
        let node = &mut self.nodes[index];
        if node.ready != ready {
            if node.ready == 0 {
                self.turns += 1;
                node.turn = self.turns;
            }
            node.ready = ready;
            node.since = now;
            self.orders.push(Order { node: node.id, ready });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const TURN: Duration = TURN_MAX;

    /// The shares of a consumer, and the RDY of each node.
    struct Bench {
        shares: Shares,
        now: Moment,
        ready: BTreeMap<NodeId, usize>,
    }

    impl Bench {
        fn new(max_in_flight: usize, nodes: u64) -> Self {
            let shares = Shares::new(&Options { max_in_flight, ..Options::default() });
            let mut bench = Self { shares, now: Moment(1), ready: BTreeMap::new() };
            (0..nodes).for_each(|id| bench.open(id));
            bench
        }

        fn open(&mut self, id: NodeId) {
            self.ready.insert(id, 0);
            self.shares.opened(id, 2_500, self.now);
            self.obey();
        }

        fn obey(&mut self) {
            for Order { node, ready } in self.shares.take_orders() {
                let before = self.ready.insert(node, ready);
                assert_ne!(before, Some(ready), "nothing is told twice");
            }
            let sum: usize = self.ready.values().sum();
            assert!(sum <= self.shares.in_flight_max, "{:?}", self.ready);
        }

        fn answer(&mut self, id: NodeId, count: usize, outcome: Outcome) {
            self.shares.answered(id, count, [outcome], self.now, 0.0);
            self.obey();
        }

        /// Advances the time to the next event, and handles it.
        fn wait(&mut self) -> Duration {
            let due = self.shares.next_due().expect("something is due");
            let waited = due.since(self.now);
            self.now = self.now.max(due);
            self.shares.tick(self.now);
            self.obey();
            waited
        }

        fn ready(&self) -> Vec<usize> {
            self.ready.values().copied().collect()
        }
    }

    #[test]
    fn every_node_gets_an_equal_share_and_nothing_is_left_over() {
        assert_eq!(Bench::new(200, 1).ready(), [200]);
        assert_eq!(Bench::new(200, 3).ready(), [67, 67, 66]);
        assert_eq!(Bench::new(3, 3).ready(), [1, 1, 1]);
        assert_eq!(Bench::new(0, 2).ready(), [0, 0]);
        assert_eq!(Bench::new(9_000, 2).ready(), [2_500, 2_500], "no more than a node accepts");
        assert_eq!(Bench::new(200, 3).shares.next_due(), None);
    }

    #[test]
    fn a_consumer_can_take_a_break() {
        let mut bench = Bench::new(10, 2);
        bench.shares.allow(0, bench.now);
        assert_eq!(bench.shares.take_orders().iter().map(|order| order.ready).max(), Some(0));
        bench.shares.allow(4, bench.now);
        assert_eq!(bench.shares.take_orders().iter().map(|order| order.ready).max(), Some(2));
    }

    #[test]
    fn a_new_node_gets_at_once_what_the_others_have_not_used() {
        let mut bench = Bench::new(100, 1);
        bench.shares.received(0, 80);
        bench.open(1);
        assert_eq!(bench.ready(), [50, 20]);
        bench.answer(0, 20, Outcome::Handled);
        assert_eq!(bench.ready(), [50, 40]);
        bench.answer(0, 60, Outcome::Handled);
        assert_eq!(bench.ready(), [50, 50]);
    }

    #[test]
    fn the_share_of_a_node_that_is_gone_goes_to_the_others() {
        let mut bench = Bench::new(100, 2);
        bench.shares.received(0, 50);
        bench.ready.remove(&0);
        bench.shares.closed(0, bench.now);
        bench.obey();
        assert_eq!(bench.ready(), [100]);
    }

    #[test]
    fn more_nodes_than_messages_take_turns_and_none_starves() {
        let mut bench = Bench::new(2, 5);
        let mut turns = BTreeMap::new();
        for _ in 0..50 {
            assert_eq!(bench.ready().iter().sum::<usize>(), 2);
            for (id, _) in bench.ready.iter().filter(|(_, ready)| **ready > 0) {
                *turns.entry(*id).or_insert(0) += 1;
            }
            assert!(bench.wait() <= TURN);
        }
        assert_eq!(turns.len(), 5);
        assert!(turns.values().all(|count| (18..=22).contains(count)), "{turns:?}");
    }

    #[test]
    fn a_turn_that_is_over_is_passed_on_when_its_message_is_answered() {
        let mut bench = Bench::new(1, 2);
        assert_eq!(bench.ready(), [1, 0]);
        bench.shares.received(0, 1);
        bench.wait();
        assert_eq!(bench.ready(), [0, 0]);
        assert_eq!(bench.shares.next_due(), None, "only an answer helps");
        bench.answer(0, 1, Outcome::Handled);
        assert_eq!(bench.ready(), [0, 1]);
    }

    #[test]
    fn after_a_failure_no_node_sends_then_one_and_after_a_success_all() {
        let mut bench = Bench::new(10, 2);
        bench.shares.received(0, 5);
        bench.answer(0, 1, Outcome::Failed);
        assert_eq!(bench.ready(), [0, 0]);
        bench.answer(0, 4, Outcome::Handled);
        assert_eq!(bench.ready(), [0, 0], "they were under way before");
        assert_eq!(bench.wait(), Duration::from_secs(2));
        assert_eq!(bench.ready().iter().sum::<usize>(), 1);
        bench.wait();
        assert_eq!(bench.ready().iter().sum::<usize>(), 1, "the other one may try, too");
        bench.answer(0, 0, Outcome::Handled);
        assert_eq!(bench.ready(), [5, 5]);
    }

    #[test]
    fn a_consumer_is_starved_when_a_node_is_about_to_wait_for_it() {
        let mut bench = Bench::new(200, 2);
        assert!(!bench.shares.is_starved());
        bench.shares.received(1, 84);
        assert!(!bench.shares.is_starved());
        bench.shares.received(1, 1);
        assert!(bench.shares.is_starved());
    }
}
