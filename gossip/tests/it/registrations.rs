//! What nsqds register is listed or refused, and what a lookup port deletes comes back if needed.

use std::time::Duration;

use grapevine_gossip::node_state::{Quota, REGISTRATIONS_MAX};
use grapevine_gossip::registrar::Registrar;
use grapevine_gossip::{Producer, ProducerId};
use grapevine_protocol::VERSION;

use crate::net::{Net, addr};

const SECOND: Duration = Duration::from_secs(1);

fn nsqd(number: usize, version: &str) -> Producer {
    Producer {
        broadcast_address: format!("app-{number}"),
        tcp_port: 4150,
        http_port: 4151,
        version: version.to_owned(),
        ..Producer::default()
    }
}

fn write<T>(net: &mut Net, node: usize, write: impl FnOnce(&mut Registrar<'_>) -> T) -> T {
    let time = net.time();
    net.nodes[node].cluster.local(time, write)
}

/// Starts a node that has the first one as its seed.
fn start(net: &mut Net, version: &str) -> usize {
    let number = net.nodes.len() + 1;
    let node = net.start(number as u64, 5, addr(number as u16), &[addr(1)]);
    write(net, node, |own| own.set_producer_info(nsqd(1_000_000 + number, version)));
    node
}

fn lookup(net: &Net, node: usize, topic: &str) -> Option<(usize, Vec<String>)> {
    let lookup = net.nodes[node].cluster.catalogue().row(topic)?.lookup();
    Some((lookup.producers.len(), lookup.channels))
}

/// Registers topics of a new nsqd until one is refused. Returns the nsqd and their number.
fn fill(own: &mut Registrar<'_>, number: usize) -> (ProducerId, usize) {
    let id = own.try_connect(nsqd(number, "1.3.0")).unwrap();
    (id, (0..).take_while(|topic| own.try_register(id, &format!("t{topic}"), None)).count())
}

#[test]
#[ignore = "takes many seconds"]
fn long_run_a_thousand_nsqds_with_the_longest_names_fit_one_node_and_reach_a_newcomer() {
    let mut net = Net::default();
    start(&mut net, VERSION);
    let topics = Vec::from_iter((0..100).map(|number| format!("{number:064}")));
    let channels = ["a".repeat(64), "b".repeat(64)];
    let mut nsqds = Vec::new();
    for number in 0..1_000 {
        write(&mut net, 0, |own| {
            let id = own.try_connect(nsqd(number, "1.3.0")).unwrap();
            nsqds.push(id);
            for topic in &topics {
                assert!(channels.iter().all(|it| own.try_register(id, topic, Some(it))));
            }
        });
    }
    // After a deletion is forgotten, only a snapshot can bring the state to another node.
    write(&mut net, 0, |own| own.register(ProducerId::NSQD, "gone", None));
    write(&mut net, 0, |own| own.delete("gone", None));
    for _ in 0..4 {
        net.run(175 * SECOND);
        for &id in &nsqds {
            write(&mut net, 0, |own| own.producer_seen(id));
        }
    }
    let newcomer = start(&mut net, VERSION);
    net.run(5 * SECOND);
    assert_eq!(net.nodes[newcomer].cluster.counters()["snapshot_applied"], 1);
    assert_eq!(lookup(&net, newcomer, &topics[99]), Some((1_000, channels.to_vec())));
}

#[test]
#[ignore = "takes many seconds"]
fn long_run_beyond_the_limit_nsqds_are_refused_and_the_nodes_own_topics_are_not() {
    let mut net = Net::default();
    start(&mut net, VERSION);
    let small = write(&mut net, 0, |own| {
        let small = own.try_connect(nsqd(0, "1.3.0")).unwrap();
        assert!(own.try_register(small, "few", Some("audit")));
        small
    });
    let (large, topics) = write(&mut net, 0, |own| fill(own, 1));
    assert_eq!(topics, REGISTRATIONS_MAX - 4);
    assert_eq!(write(&mut net, 0, |own| own.try_connect(nsqd(2, "1.3.0"))), None);
    assert!(write(&mut net, 0, |own| own.try_register(ProducerId::NSQD, "own", None)));
    assert!(net.nodes[0].cluster.catalogue().exhausted_quotas().eq([Quota::Registered]));
    assert!(!write(&mut net, 0, |own| own.should_register_again(large)));

    write(&mut net, 0, |own| own.producer_gone(small));
    assert!(write(&mut net, 0, |own| own.should_register_again(large)));
    assert_eq!(net.nodes[0].cluster.catalogue().exhausted_quotas().count(), 0);
}

#[test]
fn what_a_lookup_port_has_deleted_is_announced_again_unless_the_nsqd_has_deleted_it_too() {
    let mut net = Net::default();
    for _ in 0..3 {
        let node = start(&mut net, VERSION);
        for channel in ["audit", "billing"] {
            write(&mut net, node, |own| own.register(ProducerId::NSQD, "orders", Some(channel)));
        }
    }
    net.run(2 * SECOND);
    write(&mut net, 0, |own| own.delete_registrations("orders", None));
    net.run(2 * SECOND);
    assert_eq!(lookup(&net, 2, "orders"), None);

    write(&mut net, 1, |own| own.delete("orders", Some("audit")));
    write(&mut net, 2, |own| own.delete("orders", None));
    for node in [1, 2] {
        write(&mut net, node, |own| own.announce_again("orders"));
    }
    net.run(2 * SECOND);
    for node in 0..3 {
        assert_eq!(lookup(&net, node, "orders"), Some((1, vec!["billing".to_owned()])));
    }
}

#[test]
fn a_deleted_name_does_not_come_back_when_a_registered_nsqd_follows_the_deletion() {
    let mut net = Net::default();
    start(&mut net, VERSION);
    let stock = write(&mut net, 0, |own| own.producer_connected(nsqd(1, "1.3.0")));
    for channel in ["billing", "old"] {
        write(&mut net, 0, |own| own.register(stock, "orders", Some(channel)));
    }
    write(&mut net, 0, |own| own.forget_name("orders", Some("old")));
    assert_eq!(lookup(&net, 0, "orders").unwrap().1, ["billing", "old"], "it has messages still");
    for channel in ["billing", "old"] {
        write(&mut net, 0, |own| own.unregister(stock, "orders", Some(channel)));
    }
    assert_eq!(lookup(&net, 0, "orders"), Some((1, vec!["billing".to_owned()])));
}

#[test]
fn a_deleted_name_is_hidden_in_the_state_of_a_dead_node() {
    let mut net = Net::default();
    start(&mut net, VERSION);
    let dead = start(&mut net, VERSION);
    write(&mut net, dead, |own| own.register(ProducerId::NSQD, "orders", Some("audit")));
    net.run(2 * SECOND);
    net.kill(dead);
    net.run(10 * SECOND);
    assert_eq!(lookup(&net, 0, "orders"), Some((0, vec!["audit".to_owned()])));
    // The deletion comes with the cluster's settings, from a node that has never met the dead one.
    write(&mut net, 0, |own| own.forget_name("orders", None));
    assert_eq!(lookup(&net, 0, "orders"), None);
}

#[test]
fn a_node_that_is_no_heir_still_reviews_the_names_of_a_dead_member() {
    let mut net = Net::default();
    let nodes = [(); 5].map(|()| start(&mut net, VERSION));
    write(&mut net, nodes[4], |own| own.register(ProducerId::NSQD, "orders", None));
    net.run(5 * SECOND);
    net.kill(nodes[4]);
    net.run(20 * SECOND);
    let catalogue = net.nodes[nodes[3]].cluster.catalogue();
    assert_eq!(catalogue.inherited_names(), []);
    assert_eq!(catalogue.names_of_absent_members(), [("orders".into(), None)].into());
}

#[test]
fn a_node_whose_members_have_all_gone_does_not_see_its_cluster() {
    let mut net = Net::default();
    let first = start(&mut net, VERSION);
    net.run(2 * SECOND);
    assert!(net.nodes[first].cluster.sees_its_cluster(), "it is the first of its cluster");
    let second = start(&mut net, VERSION);
    net.run(2 * SECOND);
    assert!(net.nodes[second].cluster.sees_its_cluster());
    net.kill(first);
    net.run(10 * SECOND);
    assert!(!net.nodes[second].cluster.sees_its_cluster());
}

#[test]
fn a_node_catches_up_until_it_has_the_topics_or_finds_no_other_node() {
    const GRACE: Duration = Duration::from_secs(5);
    let is_catching_up = |net: &mut Net, node: usize| {
        let now = net.time().at;
        net.nodes[node].cluster.is_catching_up(now, GRACE)
    };
    let mut net = Net::default();
    start(&mut net, VERSION);
    for topic in 0..2_000 {
        write(&mut net, 0, |own| own.register(ProducerId::NSQD, &format!("t{topic}"), None));
    }
    net.run(SECOND);
    assert!(!is_catching_up(&mut net, 0), "it is the first node");

    // The seed answers, but its state does not arrive.
    net.frame_bytes_max = Some(1_000);
    let slow = start(&mut net, VERSION);
    net.run(2 * GRACE);
    assert!(lookup(&net, slow, "t1999").is_none() && is_catching_up(&mut net, slow));
    net.frame_bytes_max = None;
    for _ in 0..3_000 {
        net.run(Duration::from_millis(10));
        assert!(is_catching_up(&mut net, slow) || lookup(&net, slow, "t1999").is_some());
    }
    assert!(!is_catching_up(&mut net, slow));

    let alone = net.start(9, 5, addr(9), &[addr(8)]);
    net.run(GRACE - SECOND);
    assert!(is_catching_up(&mut net, alone));
    net.run(SECOND);
    assert!(!is_catching_up(&mut net, alone));
}
