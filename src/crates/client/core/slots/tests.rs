//! Slots before pretended nodes that answer within a millisecond.

use std::collections::VecDeque;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

#[derive(Clone, Default)]
struct Pretended {
    rings: bool,
    has_rung: bool,
    ready: usize,
    in_flight: usize,
    waiting: usize,
    delivered: usize,
}

struct Bench {
    slots: Slots,
    nodes: Vec<Pretended>,
    now: Moment,
    /// The node of each unanswered message.
    hand: VecDeque<usize>,
    orders: usize,
}

impl Bench {
    fn new(count: usize, nodes: usize, rings: bool) -> Self {
        let mut slots = Slots::new(VISIT);
        slots.allow(count);
        for id in 0..nodes {
            slots.opened(id as u64, Terms { ready_max: 2_500, rings });
        }
        let nodes = vec![Pretended { rings, ..Pretended::default() }; nodes];
        let mut bench = Self { slots, nodes, now: Moment(1 << 40), hand: [].into(), orders: 0 };
        bench.run(1, 0);
        bench
    }

    /// Lets `ms` pass. The consumer answers up to `answers` messages in each.
    fn run(&mut self, ms: usize, answers: usize) {
        for _ in 0..ms {
            self.now = self.now + Duration::from_millis(1);
            for id in self.hand.drain(..answers.min(self.hand.len())) {
                self.nodes[id].in_flight -= 1;
                self.slots.answered(id as u64, 1, self.now);
            }
            for Order { node, ready } in self.slots.take_orders(self.now) {
                let node = &mut self.nodes[node as usize];
                node.ready = ready;
                node.has_rung = false;
                self.orders += 1;
            }
            for (id, node) in self.nodes.iter_mut().enumerate() {
                while node.waiting > 0 && node.in_flight < node.ready {
                    node.waiting -= 1;
                    node.in_flight += 1;
                    node.delivered += 1;
                    node.has_rung = false;
                    self.slots.received(id as u64, 1, self.now);
                    self.hand.push_back(id);
                }
                if node.rings && node.waiting > 0 && !std::mem::replace(&mut node.has_rung, true) {
                    self.slots.rang(id as u64);
                }
            }
            assert!(self.hand.len() <= self.slots.count, "the limit holds");
        }
    }

    fn ready(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.ready).collect()
    }
}

#[test]
fn nodes_begin_with_equal_shares_and_need_no_orders_while_idle() {
    assert_eq!(Bench::new(200, 3, false).ready(), [67, 67, 66]);
    assert_eq!(Bench::new(0, 2, false).ready(), [0, 0]);
    assert_eq!(Bench::new(9_000, 2, false).ready(), [2_500, 2_500], "no more than a node accepts");
    assert_eq!(Bench::new(3, 3, false).slots.next_due(), None);
    assert_eq!(Bench::new(1, 50, true).slots.next_due(), None);
}

#[test]
fn slots_go_where_they_fill_and_each_node_keeps_one() {
    for rings in [false, true] {
        let mut bench = Bench::new(100, 3, rings);
        bench.nodes[1].waiting = 1 << 20;
        bench.run(300, 10);
        assert_eq!(bench.ready(), [1, 98, 1]);
        bench.nodes[2].waiting = 1 << 20;
        bench.run(300, 10);
        assert!(bench.ready()[1..].iter().all(|&ready| ready >= 49), "{:?}", bench.ready());
        let orders = bench.orders;
        bench.run(1_000, 10);
        assert_eq!(bench.orders, orders, "an answer needs no new RDY");
    }
}

#[test]
fn one_slot_follows_the_notification_of_fifty_nodes() {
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
    for rings in [false, true] {
        let mut bench = Bench::new(2, 5, rings);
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
        assert!(bench.hand.len() == count || waiting == 0, "seed {seed}");
    }
}
