//! A node soon finds its cluster, even if most addresses that it knows do not answer.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::cluster::{Boot, ClusterEvent, ClusterTime, ConnId, Input};
use grapevine_gossip::codec::encode;
use grapevine_gossip::envelope::{EnvelopeCodec, Sender};
use grapevine_gossip::identity::{ClusterId, Identity};
use grapevine_gossip::message::{Frame, Purpose};
use grapevine_protocol::Moment;

use crate::net::{Net, addr, boot};

const SECOND: u64 = 1_000_000_000;

/// Time at which the node found its cluster, in ns.
fn synced_at(net: &Net, node: usize) -> Option<u64> {
    let mut events = net.nodes[node].events.iter();
    events.find(|(_, event)| *event == ClusterEvent::Synced).map(|&(at, _)| at)
}

/// A network with one node, and 64 machines that are off.
fn with_dark_machines() -> Net {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    net.dark.extend((100..164).map(addr));
    net.run(Duration::from_secs(1));
    net
}

#[test]
fn members_of_the_last_run_that_are_gone_do_not_delay_a_join_by_a_seed() {
    let mut net = with_dark_machines();
    let peers = net.dark.iter().copied().collect();
    let joiner = net.boot(Boot { peers, ..boot(2, 5, addr(2)) }, &[addr(1)]);
    net.run(Duration::from_secs(1));
    assert!(synced_at(&net, joiner).is_some());
    assert_eq!(net.members(0), [addr(1), addr(2)]);
}

#[test]
fn a_seed_that_does_not_answer_is_not_waited_for() {
    let mut net = with_dark_machines();
    let seeds: Vec<_> = (100..106).chain([1]).map(addr).collect();
    let joiner = net.start(2, 5, addr(2), &seeds);
    net.run(Duration::from_secs(4));
    assert!(synced_at(&net, joiner).is_some(), "six are called within 2.5 s");
}

#[test]
fn a_name_that_is_not_found_does_not_hold_up_the_other_seeds() {
    let mut net = with_dark_machines();
    net.unnamed.insert(addr(100));
    let joiner = net.start(2, 5, addr(2), &[addr(100), addr(1)]);
    net.run(Duration::from_secs(1));
    assert!(synced_at(&net, joiner).is_some());
    // The seed is tried as soon as its name is resolved.
    net.dark.remove(&addr(100));
    let late = net.start(3, 5, addr(100), &[]);
    net.input(joiner, Input::Resolved { seed: 0, addrs: vec![addr(100)] });
    net.run(Duration::from_secs(1));
    assert_eq!(net.members(late), [addr(1), addr(2), addr(100)]);
}

#[test]
fn without_seeds_members_of_the_last_run_are_called_until_one_answers() {
    let mut net = with_dark_machines();
    let alone = net.boot(Boot { peers: vec![addr(100)], ..boot(2, 5, addr(2)) }, &[]);
    net.run(Duration::from_secs(60));
    assert!(synced_at(&net, alone).is_some(), "it does not wait for them");
    net.dark.remove(&addr(100));
    net.start(3, 5, addr(100), &[]);
    net.run(Duration::from_secs(25));
    assert_eq!(net.members(alone), [addr(2), addr(100)]);
}

#[test]
fn a_node_that_has_lost_everybody_soon_finds_a_seed_that_does_not_know_it() {
    // Each run loses the member at another time between two join attempts.
    for shift in 0..6 {
        let mut net = with_dark_machines();
        let left = net.start(2, 5, addr(2), &[addr(1), addr(100)]);
        net.run(Duration::from_secs(60 + 3 * shift));
        net.kill(0);
        net.run(Duration::from_secs(6));
        assert_eq!(net.members(left), [addr(2)]);
        net.dark.remove(&addr(100));
        net.start(3, 5, addr(100), &[]);
        // A call that has just begun fails after 3 s, and the node notices within 1 s. The next
        // call is 5 s later.
        net.run(Duration::from_secs(10));
        assert_eq!(net.members(left), [addr(2), addr(100)], "{shift}");
    }
}

#[test]
fn a_node_without_seeds_whose_epoch_is_taken_joins_with_a_greater_one() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    let old = net.start(2, 1_000, addr(2), &[addr(1)]);
    net.run(Duration::from_secs(3));
    net.kill(old);
    let again = net.boot(Boot { peers: vec![addr(1)], ..boot(2, 700, addr(2)) }, &[]);
    net.run(Duration::from_secs(3));
    assert_eq!(net.members(again), [addr(1), addr(2)]);
    assert!(net.nodes[again].cluster.membership().me().epoch > 1_000);
}

#[test]
fn a_node_that_gives_the_address_of_another_as_its_own_stops_and_the_other_goes_on() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    // Packets to this address reach the node that was started last.
    let wrong = net.start(2, 900, addr(3), &[addr(1)]);
    let right = net.start(3, 6, addr(3), &[addr(1)]);
    net.run(Duration::from_secs(30));
    let is_stopped = |node: usize| {
        let mut events = net.nodes[node].events.iter();
        events.any(|(_, event)| *event == ClusterEvent::NodeIdConflict)
    };
    assert!(is_stopped(wrong) && !is_stopped(right));
    let rival = net.nodes[wrong].cluster.address_rival().unwrap();
    assert_eq!((rival.node, rival.addr), (NodeId(3), addr(3)));
    for node in [0, right] {
        assert_eq!(net.members(node), [addr(1), addr(3)]);
        let active = net.nodes[node].cluster.membership().active();
        assert!(!active.contains_key(&NodeId(2)));
    }
}

#[test]
fn an_epoch_that_nobody_reaches_is_not_taken_and_ends_neither_the_join_nor_gossip() {
    let time = |at| ClusterTime { at: Moment(at), wall_ns: 0 };
    let mut net = Net::default();
    let node = net.start(2, 5, addr(2), &[addr(8), addr(1)]);
    net.run(Duration::from_millis(2));
    let envelope = |frame: &Frame| {
        let sender = Sender { node: NodeId(8), epoch: 300, counter: 1 };
        EnvelopeCodec::new("test").wrap(sender, &encode(frame))
    };
    let taken = envelope(&Frame::EpochTaken { epoch: 1 << 61 });
    for conn in 0..8 {
        let cluster = &mut net.nodes[node].cluster;
        cluster.handle(time(SECOND), Input::Connected(ConnId(conn)));
        cluster.handle(time(SECOND), Input::Frame(ConnId(conn), &taken));
    }
    net.start(1, 5, addr(1), &[]);
    net.run(Duration::from_secs(20));
    assert_eq!(net.members(node), [addr(1), addr(2)]);
    assert!(net.nodes[node].persisted.is_empty(), "nothing was taken");
    // A false message that a member left in the greatest epoch has no effect either.
    let conn = ConnId(ConnId::ACCEPTED + 7_000);
    let me = net.nodes[node].cluster.membership().me();
    let left = vec![(me.node, u64::MAX)];
    let hello = Frame::Hello {
        identity: Identity { node: NodeId(8), ..me },
        purpose: Purpose::Sync,
        cluster: ClusterId::NONE,
    };
    net.input(1, Input::Accepted(conn, ([10, 0, 0, 9], 9).into()));
    for frame in [hello, Frame::Members { members: vec![], left }] {
        net.input(1, Input::Frame(conn, &envelope(&frame)));
    }
    assert!(net.nodes[1].cluster.membership().active().contains_key(&me.node));
    assert!(net.nodes[1].cluster.membership().left().is_empty());
}

/// Nodes 0 and 1 are one cluster, and node 2 is another. Node 1 is dead.
fn with_a_free_address() -> Net {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    let dies = net.start(2, 5, addr(2), &[addr(1)]);
    net.start(3, 5, addr(3), &[]);
    net.run(Duration::from_secs(3));
    assert_eq!(net.members(0), [addr(1), addr(2)]);
    net.kill(dies);
    net
}

#[test]
fn an_address_used_again_joins_no_clusters() {
    let mut net = with_a_free_address();
    let heir = net.start(4, 9, addr(2), &[addr(3)]);
    net.run(Duration::from_secs(60));
    assert_eq!(net.members(0), [addr(1)]);
    assert_eq!(net.members(heir), [addr(2), addr(3)]);
    let counters = net.nodes[heir].cluster.counters();
    assert!(counters["strangers_turned_away"] > 1, "it was called: {counters:?}");
}

#[test]
fn an_address_of_the_last_run_joins_no_clusters() {
    let mut net = with_a_free_address();
    let heir = net.start(4, 9, addr(2), &[addr(3)]);
    let seeds = [addr(1)];
    net.run(Duration::from_secs(3));
    let again = net.boot(Boot { peers: vec![addr(2)], ..boot(5, 9, addr(5)) }, &seeds);
    net.run(Duration::from_secs(60));
    assert_eq!(net.members(again), [addr(1), addr(5)]);
    assert_eq!(net.members(heir), [addr(2), addr(3)]);
}

#[test]
fn a_node_at_a_dead_members_address_joins_by_its_own_seed() {
    let mut net = with_a_free_address();
    let heir = net.start(4, 9, addr(2), &[addr(1)]);
    net.run(Duration::from_secs(3));
    assert_eq!(net.members(0), [addr(1), addr(2)]);
    assert_eq!(net.members(heir), [addr(1), addr(2)]);
}

#[test]
fn a_member_that_lost_its_memory_is_let_in_when_it_is_called() {
    let mut net = with_a_free_address();
    net.run(Duration::from_secs(10));
    // The same node without its list of members, and without seeds.
    let again = net.start(2, 9, addr(2), &[]);
    net.run(Duration::from_secs(10));
    assert_eq!(net.members(again), [addr(1), addr(2)]);
}
