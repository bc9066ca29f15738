//! A cluster goes over to a newer wire version, one node after the other.

use std::time::Duration;

use grapevine_gossip::Producer;
use grapevine_gossip::envelope::{KEY_BYTES, Key, Keyring, WIRE_VERSION};

use crate::net::{Net, addr};

/// Starts a node that speaks versions up to `version`, encrypted or not.
fn start(net: &mut Net, number: u16, epoch: u64, version: u8, is_encrypted: bool) -> usize {
    let node = net.start(u64::from(number), epoch, addr(number), &[1, 2, 3].map(addr));
    let time = net.time();
    let cluster = &mut net.nodes[node].cluster;
    cluster.pretend_version(version);
    if is_encrypted {
        let ring = Keyring::new(vec![Key { id: 1, secret: [1; KEY_BYTES] }], 1).unwrap();
        cluster.set_keys(time, ring, [number as u8; KEY_BYTES]);
    }
    cluster.local(time, |own| own.set_producer_info(Producer::default()));
    node
}

/// The versions of all datagrams in the next seconds.
fn versions(net: &mut Net) -> Vec<u8> {
    net.recorded = Some(Vec::new());
    net.run(Duration::from_secs(3));
    let sent = net.recorded.take().unwrap();
    let mut versions: Vec<u8> = sent.iter().map(|(.., bytes)| bytes[0]).collect();
    versions.sort_unstable();
    versions.dedup();
    versions
}

#[test]
fn nodes_speak_the_version_before_their_own_until_all_have_the_new_one() {
    for is_encrypted in [false, true] {
        let mut net = Net::default();
        let mut nodes: Vec<usize> =
            (1..=3).map(|number| start(&mut net, number, 5, 2, is_encrypted)).collect();
        net.run(Duration::from_secs(5));
        for (number, node) in (1..).zip(&mut nodes) {
            assert_eq!(versions(&mut net), [2], "before node {number}");
            net.kill(*node);
            *node = start(&mut net, number, 6, 3, is_encrypted);
            net.run(Duration::from_secs(5));
        }
        for &node in &nodes {
            assert_eq!(net.members(node), [1, 2, 3].map(addr));
            assert!(!net.nodes[node].cluster.counters().contains_key("dropped_wire_version"));
        }
        assert_eq!(versions(&mut net), [3]);
        // An old node may still come.
        let old = start(&mut net, 4, 5, 2, is_encrypted);
        net.run(Duration::from_secs(5));
        assert_eq!(net.members(old), [1, 2, 3, 4].map(addr));
        assert_eq!(versions(&mut net), [2]);
    }
}

#[test]
fn all_versions_with_the_same_bytes_are_one_cluster() {
    let mut net = Net::default();
    let nodes = [2, 3, 4].map(|version| start(&mut net, u16::from(version) - 1, 5, version, false));
    net.run(Duration::from_secs(5));
    for node in nodes {
        assert_eq!(net.members(node), [1, 2, 3].map(addr));
    }
    assert_eq!(versions(&mut net), [2]);
}

#[test]
fn a_version_that_is_two_steps_away_is_not_heard() {
    let mut net = Net::default();
    let old = start(&mut net, 1, 5, WIRE_VERSION, false);
    let new = start(&mut net, 2, 5, WIRE_VERSION + 2, false);
    net.run(Duration::from_secs(5));
    assert_eq!((net.members(old), net.members(new)), (vec![addr(1)], vec![addr(2)]));
    for node in [old, new] {
        assert!(net.nodes[node].cluster.counters()["dropped_frame"] > 0);
    }
}
