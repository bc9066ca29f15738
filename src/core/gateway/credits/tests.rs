//! Credits in front of fake nodes that answer within a millisecond.

use std::collections::VecDeque;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

#[derive(Clone, Default)]
struct FakeNode {
    notifies: bool,
    has_notified: bool,
    ready: usize,
    in_flight: usize,
    waiting: usize,
    delivered: usize,
}

struct Bench {
    credits: Credits,
    nodes: Vec<FakeNode>,
    now: Moment,
    /// The node of each unanswered message.
    unanswered: VecDeque<usize>,
    updates: usize,
}

impl Bench {
    fn new(count: usize, nodes: usize, notifies: bool) -> Self {
        let mut credits = Credits::new(VISIT);
        credits.allow(count);
        for id in 0..nodes {
            credits.opened(id as u64, Terms { ready_max: 2_500, rings: notifies });
        }
        let nodes = vec![FakeNode { notifies, ..FakeNode::default() }; nodes];
        let mut bench =
            Self { credits, nodes, now: Moment(1 << 40), unanswered: [].into(), updates: 0 };
        bench.run(1, 0);
        bench
    }

    /// Lets `ms` pass. The consumer answers up to `answers` messages in each.
    fn run(&mut self, ms: usize, answers: usize) {
        for _ in 0..ms {
            self.now = self.now + Duration::from_millis(1);
            for id in self.unanswered.drain(..answers.min(self.unanswered.len())) {
                self.nodes[id].in_flight -= 1;
                self.credits.answered(id as u64, 1, self.now);
            }
            for ReadyUpdate { node, ready } in self.credits.take_updates(self.now) {
                let node = &mut self.nodes[node as usize];
                node.ready = ready;
                node.has_notified = false;
                self.updates += 1;
            }
            for (id, node) in self.nodes.iter_mut().enumerate() {
                while node.waiting > 0 && node.in_flight < node.ready {
                    node.waiting -= 1;
                    node.in_flight += 1;
                    node.delivered += 1;
                    node.has_notified = false;
                    self.credits.received(id as u64, 1, self.now);
                    self.unanswered.push_back(id);
                }
                if node.notifies
                    && node.waiting > 0
                    && !std::mem::replace(&mut node.has_notified, true)
                {
                    self.credits.notified(id as u64);
                }
            }
            assert!(self.unanswered.len() <= self.credits.count, "the limit holds");
        }
    }

    fn ready(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.ready).collect()
    }
}

#[test]
fn nodes_begin_with_equal_shares_and_need_no_rdy_while_idle() {
    assert_eq!(Bench::new(200, 3, false).ready(), [67, 67, 66]);
    assert_eq!(Bench::new(0, 2, false).ready(), [0, 0]);
    assert_eq!(Bench::new(9_000, 2, false).ready(), [2_500, 2_500], "no more than a node accepts");
    assert_eq!(Bench::new(3, 3, false).credits.next_due(), None);
    assert_eq!(Bench::new(1, 50, true).credits.next_due(), None);
}

#[test]
fn credits_go_where_they_are_used_and_each_node_keeps_one() {
    for notifies in [false, true] {
        let mut bench = Bench::new(100, 3, notifies);
        bench.nodes[1].waiting = 1 << 20;
        bench.run(300, 10);
        assert_eq!(bench.ready(), [1, 98, 1]);
        bench.nodes[2].waiting = 1 << 20;
        bench.run(300, 10);
        assert!(bench.ready()[1..].iter().all(|&ready| ready >= 49), "{:?}", bench.ready());
        let updates = bench.updates;
        bench.run(1_000, 10);
        assert_eq!(bench.updates, updates, "an answer needs no new RDY");
    }
}

#[test]
fn a_backlog_takes_the_last_credits_of_idle_nodes() {
    let mut bench = Bench::new(10, 10, true);
    bench.nodes[4].waiting = 1 << 20;
    bench.run(20, 1);
    assert_eq!(bench.ready()[4], 10);
    bench.nodes[7].waiting = 1;
    bench.run(120, 1);
    assert_eq!(bench.nodes[7].delivered, 1);
}

#[test]
fn a_single_job_moves_one_credit() {
    let mut bench = Bench::new(10, 30, true);
    let updates = bench.updates;
    bench.nodes[29].waiting = 1;
    bench.run(500, 1);
    assert_eq!((bench.nodes[29].delivered, bench.updates), (1, updates + 2));
}

#[test]
fn one_credit_follows_the_notifications_of_fifty_nodes() {
    let mut bench = Bench::new(1, 50, true);
    for id in [31, 7, 49, 7, 0] {
        bench.nodes[id].waiting = 1;
        bench.run(15, 1);
        assert_eq!(bench.nodes[id].waiting, 0);
    }
}

#[test]
fn idle_nodes_without_a_notification_are_visited_and_do_not_hold_up_a_backlog() {
    let mut bench = Bench::new(1, 20, false);
    bench.nodes[0].waiting = 1 << 20;
    bench.nodes[19].waiting = 1;
    bench.run(10_000, 1);
    assert!(bench.nodes[0].delivered > 6_500, "{}", bench.nodes[0].delivered);
    assert_eq!(bench.nodes[19].delivered, 1);
}

#[test]
fn busy_nodes_take_turns() {
    for notifies in [false, true] {
        let mut bench = Bench::new(2, 5, notifies);
        for node in bench.nodes.iter_mut() {
            node.waiting = 1 << 20;
        }
        bench.run(6_000, 2);
        assert!(bench.nodes.iter().all(|node| node.delivered > 2_000));
    }
}

#[test]
fn a_consumer_that_answers_nothing_gets_all_that_it_may_have() {
    for seed in 0..300 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let count = rng.random_range(1..12);
        let len = rng.random_range(1..7);
        let mut bench = Bench::new(count, len, seed % 2 == 0);
        for _ in 0..6 {
            bench.nodes[rng.random_range(0..len)].waiting += rng.random_range(0..8);
            bench.run(rng.random_range(0..200), rng.random_range(0..2));
        }
        bench.run(8_000, 0);
        let waiting: usize = bench.nodes.iter().map(|node| node.waiting).sum();
        assert!(bench.unanswered.len() == count || waiting == 0, "seed {seed}");
    }
}

/// One credit, and three nodes with ready notifications.
fn one_credit() -> Credits {
    let mut credits = Credits::new(VISIT);
    for id in 0..3 {
        credits.opened(id, Terms { ready_max: 2_500, rings: true });
    }
    credits.allow(1);
    credits
}

const NOW: Moment = Moment(1 << 40);

fn moved(from: NodeId, to: NodeId) -> [ReadyUpdate; 2] {
    [ReadyUpdate { node: from, ready: 0 }, ReadyUpdate { node: to, ready: 1 }]
}

#[test]
fn a_credit_moves_at_once_from_a_node_that_has_nothing_more() {
    let mut credits = one_credit();
    credits.take_updates(NOW);
    credits.received(0, 1, NOW);
    credits.notified(2);
    assert_eq!(credits.take_updates(NOW), [], "the credit is in use");
    credits.answered(0, 1, NOW);
    assert_eq!(credits.take_updates(NOW), moved(0, 2));
}

#[test]
fn a_credit_waits_for_an_announced_message_until_its_node_is_idle() {
    let mut credits = one_credit();
    credits.notified(1);
    assert_eq!(credits.take_updates(NOW), [ReadyUpdate { node: 1, ready: 1 }]);
    credits.notified(2);
    assert_eq!(credits.take_updates(NOW), []);
    credits.notified_idle(1, NOW);
    assert_eq!(credits.take_updates(NOW), moved(1, 2));
}

#[test]
fn the_first_credit_goes_to_the_first_node_in_turn_that_has_a_message() {
    for (order, want) in [([0, 1, 2], 0), ([1, 2, 0], 2), ([2, 0, 1], 2)] {
        let mut credits = one_credit();
        credits.begin_with(order);
        credits.notified(0);
        credits.notified(2);
        assert_eq!(credits.take_updates(NOW), [ReadyUpdate { node: want, ready: 1 }]);
    }
}
