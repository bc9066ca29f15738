//! Real agents on loopback, each in a runtime of its own, so that one can be killed.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests of the shell")]
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use grapevine_gossip::agent::{Config, ask_for_port, start};
use grapevine_gossip::{Handle, Producer, ProducerId};
use grapevine_storage::{DataDisk, SmallFiles};
use tokio::runtime::Runtime;

use crate::wait::eventually;

struct Node {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Node {
    fn start(number: u16, seeds: &[SocketAddr]) -> Self {
        Self::start_with(number, seeds, |_| {})
    }

    fn start_with(number: u16, seeds: &[SocketAddr], change: impl FnOnce(&mut Config)) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let mut config = Config {
            bind: SocketAddr::from(([127, 0, 0, 1], 0)),
            seeds: seeds.iter().map(SocketAddr::to_string).collect(),
            producer: Producer {
                hostname: format!("host-{number}"),
                broadcast_address: "127.0.0.1".to_owned(),
                tcp_port: number,
                http_port: number + 1000,
                version: "1.3.0".to_owned(),
                ..Producer::default()
            },
            ..Config::default()
        };
        change(&mut config);
        let handle = runtime.block_on(start(config)).unwrap();
        Self { handle, runtime: Some(runtime) }
    }

    fn cluster(count: u16) -> Vec<Self> {
        let first = Self::start(1, &[]);
        let seed = first.handle.local_address();
        let mut nodes = vec![first];
        nodes.extend((2..=count).map(|number| Self::start(number, &[seed])));
        eventually("everyone lists everyone", || {
            nodes.iter().all(|node| node.listed().len() == usize::from(count))
        });
        nodes
    }

    fn listed(&self) -> Vec<u16> {
        self.handle.view().nodes().iter().map(|node| node.producer.tcp_port).collect()
    }

    fn producers(&self, topic: &str) -> Option<Vec<u16>> {
        let lookup = self.handle.view().lookup(topic)?;
        Some(lookup.producers.iter().map(|producer| producer.tcp_port).collect())
    }

    fn kill(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }

    fn leave(&self) {
        self.runtime.as_ref().unwrap().block_on(self.handle.leave());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[test]
fn a_topic_created_on_one_node_is_in_the_answers_of_all() {
    let nodes = Node::cluster(5);
    nodes[2].handle.channel_created("orders", "audit");
    assert_eq!(nodes[2].producers("orders"), Some(vec![3]), "its own answer is immediate");
    eventually("the topic everywhere", || {
        nodes.iter().all(|node| {
            node.producers("orders") == Some(vec![3])
                && node.handle.view().channels("orders") == ["audit"]
        })
    });
    nodes[2].handle.topic_deleted("orders");
    eventually("the topic nowhere", || nodes.iter().all(|node| node.producers("orders").is_none()));
}

#[test]
fn a_thousand_topics_reach_everyone() {
    let nodes = Node::cluster(3);
    for number in 0..1000 {
        nodes[0].handle.channel_created(&format!("topic-{number}"), "channel");
    }
    eventually("a thousand topics everywhere", || {
        nodes.iter().all(|node| node.handle.view().topics().len() == 1000)
    });
    let newcomer = Node::start(9, &[nodes[2].handle.local_address()]);
    eventually("a newcomer knows them", || newcomer.handle.view().topics().len() == 1000);
}

fn files_in(dir: &Path) -> SmallFiles<DataDisk> {
    SmallFiles::new(DataDisk::direct(grapevine_storage::DirDisk::new(dir)), dir)
}

#[test]
fn a_killed_node_is_gone_and_comes_back_once() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = Node::cluster(3);
    let seed = nodes[0].handle.local_address();
    let keeps = |config: &mut Config| config.files = Some(files_in(directory.path()));
    let mut victim = Node::start_with(4, &[seed], keeps);
    victim.handle.topic_created("orders");
    eventually("listed", || nodes.iter().all(|node| node.producers("orders") == Some(vec![4])));
    let address = victim.handle.local_address();
    victim.kill();
    eventually("gone", || nodes.iter().all(|node| node.producers("orders") == Some(vec![])));
    let again = Node::start_with(4, &[seed], |config| {
        keeps(config);
        config.bind = address;
    });
    eventually("back, and only the name of its old topic is left", || {
        nodes.iter().all(|n| n.producers("orders") == Some(vec![]) && n.listed() == [1, 2, 3, 4])
    });
    again.handle.topic_created("orders");
    nodes.push(again);
    eventually("with it", || nodes.iter().all(|node| node.producers("orders") == Some(vec![4])));
}

#[test]
fn a_node_that_leaves_is_gone_by_its_leave_message() {
    let nodes = Node::cluster(4);
    nodes[3].handle.channel_created("orders", "audit");
    eventually("listed", || nodes.iter().all(|node| node.producers("orders") == Some(vec![4])));
    nodes[3].leave();
    eventually("gone", || {
        nodes[..3].iter().all(|n| n.producers("orders") == Some(vec![]) && n.listed() == [1, 2, 3])
    });
    for node in &nodes[..3] {
        let downs = node.handle.metrics().transitions.downs;
        assert!(downs.values().all(|(_, count)| *count == 0), "no failure detector was needed");
    }
}

#[test]
fn a_channel_that_is_created_right_before_the_stop_is_kept_and_stored() {
    let directory = tempfile::tempdir().unwrap();
    let keeps = |config: &mut Config| config.files = Some(files_in(directory.path()));
    let heir = Node::start_with(1, &[], keeps);
    let leaving = Node::start(2, &[heir.handle.local_address()]);
    eventually("they have met", || heir.listed() == [1, 2] && leaving.listed() == [1, 2]);
    leaving.handle.channel_created("orders", "audit");
    leaving.leave();
    eventually("gone", || heir.listed() == [1]);
    heir.leave();
    drop(heir);
    assert_eq!(Node::start_with(1, &[], keeps).handle.view().channels("orders"), ["audit"]);
}

#[test]
fn a_port_that_nobody_has_named_gives_way_until_the_node_has_a_member() {
    let named = Node::start(1, &[]);
    let node = Node::start_with(2, &[], |config| config.gives_way = true);
    let has_moved = |node: &Node| {
        let before = node.handle.local_address();
        node.runtime.as_ref().unwrap().block_on(ask_for_port(before));
        node.handle.local_address() != before
    };
    assert!(!has_moved(&named));
    assert!(has_moved(&node));
    let other = Node::start(3, &[node.handle.local_address()]);
    eventually("they meet at the new port", || node.listed() == [2, 3] && other.listed() == [2, 3]);
    assert!(!has_moved(&node));
}

#[test]
fn a_topic_deleted_by_the_lookup_api_goes_everywhere() {
    let nodes = Node::cluster(4);
    nodes[1].handle.channel_created("orders", "audit");
    nodes[2].handle.channel_created("orders", "audit");
    nodes[0].handle.write(|own| own.register(ProducerId::NAMES, "orders", Some("by-hand")));
    eventually("known", || {
        nodes.iter().all(|node| {
            node.producers("orders") == Some(vec![2, 3])
                && node.handle.view().channels("orders") == ["audit", "by-hand"]
        })
    });
    nodes[3].handle.write(|own| own.delete_registrations("orders", None));
    assert_eq!(nodes[3].producers("orders"), None, "at once where it was asked");
    eventually("nowhere", || nodes.iter().all(|node| node.producers("orders").is_none()));
    nodes[1].handle.topic_created("orders");
    eventually("registered anew", || {
        nodes.iter().all(|node| {
            node.producers("orders") == Some(vec![2])
                && node.handle.view().channels("orders").is_empty()
        })
    });
}

/// The second node has the topics `hidden` and `other`, and the first sets a tombstone on `hidden`.
fn two_nodes_with_a_tombstone(lifetime: Duration) -> [Node; 2] {
    let set_lifetime = |config: &mut Config| config.tombstone_lifetime = lifetime;
    let one = Node::start_with(1, &[], set_lifetime);
    let two = Node::start_with(2, &[one.handle.local_address()], set_lifetime);
    two.handle.topic_created("hidden");
    two.handle.topic_created("other");
    eventually("known", || one.producers("other") == Some(vec![2]));
    one.handle.write(|own| own.tombstone("hidden", "127.0.0.1:1002"));
    [one, two]
}

#[test]
fn a_tombstone_hides_a_producer_for_one_topic() {
    let nodes = two_nodes_with_a_tombstone(Duration::from_secs(3600));
    assert_eq!(nodes[0].producers("hidden"), Some(vec![]), "at once where it was asked");
    eventually("hidden on the other", || nodes[1].producers("hidden") == Some(vec![]));
    assert_eq!(nodes[0].producers("other"), Some(vec![2]));
    let listed = nodes[0].handle.view().nodes();
    let topics = &listed.iter().find(|node| node.producer.tcp_port == 2).unwrap().topics;
    assert_eq!(topics, &[("hidden".to_owned(), true), ("other".to_owned(), false)]);
}

#[test]
fn a_tombstone_ends_with_its_lifetime() {
    let nodes = two_nodes_with_a_tombstone(Duration::from_secs(1));
    // Updates of one node arrive in order, so whoever knows this topic has had the tombstone.
    nodes[0].handle.topic_created("later");
    eventually("known", || nodes[1].producers("later").is_some());
    eventually("back", || nodes.iter().all(|n| n.producers("hidden") == Some(vec![2])));
}

#[test]
fn a_foreign_producer_is_known_everywhere_until_it_disconnects_and_its_names_stay() {
    let nodes = Node::cluster(3);
    let producer = Producer {
        broadcast_address: "10.1.2.3".to_owned(),
        tcp_port: 4150,
        http_port: 4151,
        version: "1.2.0".to_owned(),
        ..Producer::default()
    };
    let foreign = nodes[0].handle.write(|own| own.producer_connected(producer));
    nodes[0].handle.write(|own| own.register(foreign, "orders", Some("audit")));
    nodes[0].handle.write(|own| own.register(foreign, "orders", Some("gone#ephemeral")));
    eventually("known", || {
        nodes.iter().all(|n| n.producers("orders") == Some(vec![4150]) && n.listed().len() == 4)
    });
    nodes[0].handle.write(|own| own.producer_gone(foreign));
    eventually("gone", || {
        nodes.iter().all(|n| {
            n.producers("orders") == Some(vec![])
                && n.listed().len() == 3
                && n.handle.view().channels("orders") == ["audit"]
        })
    });
}

#[test]
fn members_that_agree_have_equal_hashes_and_leaving_is_no_failure() {
    let mut nodes = Node::cluster(4);
    let hashes = |node: &Node| {
        let metrics = node.handle.metrics();
        (metrics.members_hash, metrics.topics_hash)
    };
    let agree = |nodes: &[Node]| nodes.iter().all(|node| hashes(node) == hashes(&nodes[0]));
    eventually("all agree", || agree(&nodes));
    let (members, topics) = hashes(&nodes[0]);
    nodes[1].handle.topic_created("orders");
    eventually("all agree on the topic", || agree(&nodes) && hashes(&nodes[0]).1 != topics);
    assert_eq!(hashes(&nodes[0]).0, members, "a topic changes no member");

    nodes.pop().unwrap().leave();
    nodes.push(Node::start(5, &[nodes[1].handle.local_address()]));
    eventually("a newcomer agrees", || agree(&nodes) && hashes(&nodes[0]).0 != members);
    assert!(
        nodes[0].handle.metrics().transitions.downs.values().all(|(_, count)| *count == 0),
        "one has left"
    );
    let killed = nodes[2].handle.metrics().node;
    nodes[2].kill();
    nodes.remove(2);
    eventually("it is down for all", || {
        agree(&nodes)
            && nodes.iter().all(|n| {
                n.handle
                    .metrics()
                    .transitions
                    .downs
                    .get(&killed)
                    .is_some_and(|(_, count)| *count > 0)
            })
    });
}

#[test]
fn clusters_with_different_names_ignore_each_other() {
    let one = Node::start(1, &[]);
    let named = |config: &mut Config| config.cluster_name = "another".to_owned();
    let other = Node::start_with(2, &[one.handle.local_address()], named);
    eventually("it tried", || {
        one.handle
            .metrics()
            .counters
            .iter()
            .any(|(name, count)| *name == "dropped_frame" && *count > 0)
    });
    assert_eq!(one.listed(), [1]);
    assert_eq!(other.listed(), [2]);
}
