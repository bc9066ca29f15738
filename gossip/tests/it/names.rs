//! Durable names of topics and channels outlive their nodes, until they are deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::catalogue::{INHERITED_MAX, StoredNames};
use grapevine_gossip::node_state::NODE_STATE_TOPICS_MAX;
use grapevine_gossip::registrar::Registrar;
use grapevine_gossip::{NodeId, ProducerId};

use crate::net::{Net, addr};

/// The node with the highest id, which is no heir.
const LAST: u16 = 6;

/// Nodes with the ids 1 to [`LAST`]. Each has all others as seeds.
struct Nodes {
    net: Net,
    /// The process of each node, by its index in `net`.
    processes: Vec<usize>,
    running: BTreeSet<u16>,
}

impl Nodes {
    fn new() -> Self {
        let processes = vec![0; usize::from(LAST) + 2];
        let mut nodes = Self { net: Net::default(), processes, running: BTreeSet::new() };
        for node in 1..=LAST {
            nodes.start(node, "");
        }
        nodes.run(3);
        nodes
    }

    /// The same, where `node` alone has the channels `audit` and `billing` of `orders`.
    fn with_orders_at(node: u16) -> Self {
        let mut nodes = Self::new();
        nodes.host_orders(node);
        nodes.run(2);
        nodes
    }

    fn host_orders(&mut self, node: u16) {
        for channel in ["audit", "billing"] {
            self.write(node, |own| own.register(ProducerId::NSQD, "orders", Some(channel)));
        }
    }

    fn start(&mut self, node: u16, file: &str) {
        let seeds = Vec::from_iter((1..=LAST).map(addr));
        let epoch = 1 + self.net.nodes.len() as u64;
        let process = self.net.start(node.into(), epoch, addr(node), &seeds);
        let now = self.net.time();
        self.net.nodes[process].cluster.restore_names(now, StoredNames::parse(file));
        self.processes[usize::from(node)] = process;
        self.running.insert(node);
    }

    fn process(&self, node: u16) -> usize {
        self.processes[usize::from(node)]
    }

    fn write(&mut self, node: u16, write: impl FnOnce(&mut Registrar<'_>)) {
        let process = self.process(node);
        let now = self.net.time();
        self.net.nodes[process].cluster.local(now, write);
    }

    fn begin_stop(&mut self, node: u16) {
        let process = self.process(node);
        let now = self.net.time();
        self.net.nodes[process].cluster.leave(now);
        self.running.remove(&node);
    }

    /// Stops a node cleanly. Returns its file of names.
    fn stop(&mut self, node: u16) -> String {
        self.begin_stop(node);
        self.run(1);
        self.kill(node)
    }

    /// Returns the node's file of names.
    fn kill(&mut self, node: u16) -> String {
        let process = self.process(node);
        self.net.kill(process);
        self.running.remove(&node);
        self.net.nodes[process].cluster.names_to_store(self.net.time().at).text()
    }

    fn cut_off(&mut self, node: u16) {
        for other in (1..=LAST).filter(|other| *other != node) {
            self.net.rejected.extend([(addr(node), addr(other)), (addr(other), addr(node))]);
        }
    }

    fn run(&mut self, seconds: u64) {
        self.net.run(Duration::from_secs(seconds));
    }

    /// The channels of `orders` at a node; `None` if it does not know the topic.
    fn channels(&self, node: u16) -> Option<String> {
        let row = self.net.nodes[self.process(node)].cluster.catalogue().row("orders")?;
        Some(Vec::from_iter(row.channels()).join(" "))
    }

    fn inherited(&self, node: u16) -> usize {
        self.net.nodes[self.process(node)].cluster.sizes().inherited
    }

    #[track_caller]
    fn assert_all_show(&self, channels: Option<&str>) {
        for &node in &self.running {
            assert_eq!(self.channels(node).as_deref(), channels, "node {node}");
        }
    }

    /// Checks all nodes in each millisecond of the first second, and then ten times a second.
    #[track_caller]
    fn assert_stays(&mut self, channels: Option<&str>, seconds: usize) {
        let steps = std::iter::repeat_n(1, 1000).chain(std::iter::repeat_n(100, seconds * 10));
        for step in steps {
            self.assert_all_show(channels);
            self.net.run(Duration::from_millis(step));
        }
    }
}

const BOTH: Option<&str> = Some("audit billing");

#[test]
fn no_node_misses_the_names_of_a_node_that_leaves_even_for_a_moment() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.begin_stop(LAST);
    nodes.assert_stays(BOTH, 15);
    assert_eq!([1, 2, 3, 4, 5].map(|node| nodes.inherited(node)), [3, 3, 3, 0, 0]);
}

#[test]
fn names_stay_when_the_heirs_die_as_their_node_leaves() {
    let mut nodes = Nodes::with_orders_at(LAST);
    for heir in 1..=3 {
        nodes.kill(heir);
    }
    nodes.begin_stop(LAST);
    nodes.assert_stays(BOTH, 15);
    assert_eq!(nodes.inherited(4).max(nodes.inherited(5)), 3);
}

#[test]
fn a_newcomer_learns_the_names_of_a_dead_node_which_also_outlast_its_node_state() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.kill(LAST);
    nodes.run(10);
    nodes.start(LAST + 1, "");
    nodes.net.run(Duration::from_millis(600));
    nodes.assert_stays(BOTH, 1);
    nodes.run(700);
    nodes.assert_all_show(BOTH);
}

#[test]
fn names_stay_when_their_node_is_forgotten_or_starts_anew_without_them() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.kill(LAST);
    nodes.run(10);
    let process = nodes.process(5);
    let now = nodes.net.time().at;
    assert!(nodes.net.nodes[process].cluster.forget(now, NodeId(LAST.into())));
    nodes.assert_stays(BOTH, 5);

    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.kill(LAST);
    nodes.start(LAST, "");
    nodes.running.remove(&LAST);
    nodes.assert_stays(BOTH, 5);
    assert_eq!(nodes.channels(LAST).as_deref(), BOTH);
}

#[test]
fn names_survive_a_rolling_replacement_of_all_nodes_and_a_full_restart() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.stop(LAST);
    for node in 1..LAST {
        nodes.stop(node);
        nodes.start(node, "");
        nodes.run(2);
        nodes.assert_all_show(BOTH);
    }
    let files = Vec::from_iter((1..LAST).map(|node| nodes.kill(node)));
    for (node, file) in (1..LAST).zip(files).rev() {
        nodes.start(node, &file);
        nodes.run(1);
    }
    nodes.run(5);
    nodes.assert_all_show(BOTH);
}

#[test]
fn a_node_that_stopped_before_the_node_of_a_topic_and_starts_before_it_knows_its_channels() {
    let mut nodes = Nodes::with_orders_at(LAST);
    let file = nodes.stop(1);
    for node in 2..=LAST {
        nodes.stop(node);
    }
    nodes.start(1, &file);
    nodes.assert_stays(BOTH, 5);
    nodes.start(2, "");
    nodes.run(5);
    nodes.assert_stays(BOTH, 5);
}

#[test]
fn a_name_that_a_stopped_node_has_only_seen_stays_deleted_if_its_node_runs() {
    let mut nodes = Nodes::with_orders_at(LAST);
    let file = nodes.stop(1);
    nodes.write(LAST, |own| own.delete_registrations("orders", Some("audit")));
    nodes.run(2);
    for node in 2..=LAST {
        nodes.kill(node);
    }
    nodes.start(LAST, "");
    nodes.write(LAST, |own| own.register(ProducerId::NSQD, "orders", Some("billing")));
    nodes.start(1, &file);
    nodes.run(5);
    nodes.assert_stays(Some("billing"), 5);
}

#[test]
fn the_names_of_a_stock_nsqd_outlive_its_lookup_and_ephemeral_names_do_not() {
    let mut nodes = Nodes::new();
    nodes.write(LAST, |own| {
        let stock = own.producer_connected(Default::default());
        own.register(stock, "orders", Some("audit"));
        own.register(stock, "orders", Some("tail#ephemeral"));
        own.register(ProducerId::NSQD, "news#ephemeral", Some("reader"));
    });
    nodes.run(2);
    nodes.stop(LAST);
    nodes.assert_all_show(Some("audit"));
    assert_eq!(nodes.inherited(1), 2);
}

#[test]
fn heirs_release_the_names_of_a_node_that_is_back() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.stop(LAST);
    nodes.start(LAST, "");
    nodes.host_orders(LAST);
    nodes.assert_stays(BOTH, 15);
    assert!((1..=LAST).all(|node| nodes.inherited(node) == 0));
}

#[test]
fn a_deletion_at_the_last_running_node_that_has_a_name_ends_it() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.stop(LAST);
    nodes.host_orders(4);
    nodes.host_orders(5);
    nodes.run(1);
    nodes.write(4, |own| own.delete("orders", Some("audit")));
    nodes.run(1);
    nodes.stop(5);
    nodes.assert_all_show(BOTH);
    nodes.write(4, |own| own.delete("orders", None));
    nodes.run(2);
    nodes.assert_stays(None, 10);
}

#[test]
fn a_name_that_is_deleted_while_its_heirs_are_away_does_not_come_back_with_them() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.stop(LAST);
    let stopped = nodes.stop(1);
    let killed = nodes.kill(2);
    nodes.run(10);
    nodes.write(5, |own| own.delete_registrations("orders", Some("audit")));
    nodes.run(2);
    nodes.assert_all_show(Some("billing"));
    nodes.start(1, &stopped);
    nodes.start(2, &killed);
    nodes.run(2);
    nodes.assert_stays(Some("billing"), 10);
}

#[test]
fn a_name_from_the_lookup_api_can_be_deleted_while_its_node_is_stopped() {
    let mut nodes = Nodes::new();
    for channel in ["audit", "billing"] {
        nodes.write(LAST, |own| own.register(ProducerId::NAMES, "orders", Some(channel)));
    }
    nodes.run(1);
    let file = nodes.stop(LAST);
    nodes.write(5, |own| own.delete_registrations("orders", Some("audit")));
    nodes.run(1);
    nodes.start(LAST, &file);
    nodes.run(3);
    nodes.assert_all_show(Some("billing"));
}

#[test]
fn a_name_that_no_other_node_has_learned_comes_back_from_the_file() {
    let mut nodes = Nodes::new();
    nodes.write(LAST, |own| own.register(ProducerId::NAMES, "orders", Some("audit")));
    let file = nodes.kill(LAST);
    nodes.start(LAST, &file);
    nodes.run(3);
    nodes.assert_all_show(Some("audit"));
}

#[test]
fn a_name_that_is_deleted_during_a_partition_does_not_come_back_from_the_other_side() {
    for seconds in [10, 700] {
        let mut nodes = Nodes::with_orders_at(LAST);
        nodes.write(5, |own| own.register(ProducerId::NAMES, "orders", Some("planned")));
        nodes.run(2);
        nodes.cut_off(4);
        nodes.run(10);
        nodes.write(LAST, |own| own.delete("orders", Some("audit")));
        nodes.write(1, |own| own.delete_registrations("orders", Some("planned")));
        nodes.run(seconds);
        assert_eq!(nodes.channels(4).as_deref(), Some("audit billing planned"));
        nodes.net.rejected.clear();
        nodes.run(20);
        nodes.assert_all_show(Some("billing"));
    }
}

#[test]
fn a_name_of_a_dead_node_is_deleted_everywhere_and_a_node_that_was_only_cut_off_keeps_its_topic() {
    let mut nodes = Nodes::with_orders_at(LAST);
    nodes.cut_off(LAST);
    nodes.running.remove(&LAST);
    nodes.run(10);
    nodes.write(5, |own| own.delete_name("orders", None));
    nodes.run(2);
    nodes.assert_stays(None, 30);
    nodes.net.rejected.clear();
    nodes.running.insert(LAST);
    nodes.run(30);
    nodes.assert_all_show(BOTH);
}

#[test]
fn names_beyond_the_limit_go_to_the_next_nodes_and_never_take_the_room_of_own_topics() {
    let mut nodes = Nodes::new();
    nodes.write(LAST, |own| {
        for number in 0..INHERITED_MAX + 5 {
            own.register(ProducerId::NSQD, &format!("t{number}"), None);
        }
    });
    nodes.run(3);
    nodes.stop(LAST);
    nodes.run(6);
    assert_eq!(nodes.inherited(1), INHERITED_MAX);
    assert_eq!(nodes.inherited(4).max(nodes.inherited(5)), 5);
    nodes.write(1, |own| {
        for number in 0..NODE_STATE_TOPICS_MAX - 1 {
            own.register(ProducerId::NSQD, &format!("own{number}"), None);
        }
    });
    nodes.write(1, |own| own.register(ProducerId::NSQD, "orders", Some("audit")));
    assert_eq!(nodes.channels(1).as_deref(), Some("audit"));
}
