//! Nodes of the previous release are members, and older ones are refused.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::cluster::{ClusterEvent, SeedTrouble};
use grapevine_gossip::envelope::{KEY_BYTES, Key, Keyring, WIRE_VERSION};
use grapevine_gossip::{NodeId, Producer};

use crate::net::{Net, addr};

const SETTLED: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Release {
    Present,
    /// It opens the present version, and writes the lowest one.
    Previous,
    /// It has the present wire version, and announces this version of the program.
    Named(&'static str),
    /// It opens versions up to this one.
    Older(u8),
}

struct Nodes {
    net: Net,
    is_encrypted: bool,
}

impl Nodes {
    /// A network without a key, and one with a key.
    fn both() -> [Self; 2] {
        [false, true].map(|is_encrypted| Self { net: Net::default(), is_encrypted })
    }

    /// Starts a node in a new epoch, and lets the cluster settle.
    fn start(&mut self, number: u16, release: Release, seeds: &[u16]) -> usize {
        let net = &mut self.net;
        let epoch = 5 + net.nodes.len() as u64;
        let seeds: Vec<SocketAddr> = seeds.iter().copied().map(addr).collect();
        let node = net.start(u64::from(number), epoch, addr(number), &seeds);
        let time = net.time();
        let cluster = &mut net.nodes[node].cluster;
        let mut producer = Producer::default();
        match release {
            Release::Present => {}
            Release::Named(version) => producer.version = version.to_owned(),
            Release::Previous => cluster.pretend_version(WIRE_VERSION),
            Release::Older(version) => cluster.pretend_version(version),
        }
        if self.is_encrypted {
            let ring = Keyring::new(vec![Key { id: 1, secret: [1; KEY_BYTES] }], 1).unwrap();
            cluster.set_keys(time, ring, [epoch as u8; KEY_BYTES]);
        }
        cluster.local(time, |own| own.set_producer_info(producer));
        net.run(SETTLED);
        node
    }

    fn refused_by(&self, node: usize) -> Vec<NodeId> {
        self.net.nodes[node].cluster.older_nodes().collect()
    }

    fn arrivals_at(&self, node: usize) -> usize {
        let events = self.net.nodes[node].events.iter();
        events.filter(|(_, event)| matches!(event, ClusterEvent::MemberUp(_))).count()
    }
}

#[test]
fn nodes_go_from_the_previous_release_to_this_one_and_back_one_by_one() {
    for mut nodes in Nodes::both() {
        let all = [1, 2, 3];
        let mut running = all.map(|number| nodes.start(number, Release::Previous, &all));
        for release in [Release::Present, Release::Previous] {
            for (at, number) in all.into_iter().enumerate() {
                nodes.net.kill(running[at]);
                running[at] = nodes.start(number, release, &all);
                for node in running {
                    assert_eq!(nodes.net.members(node), all.map(addr));
                    assert_eq!(nodes.refused_by(node), []);
                    let counters = nodes.net.nodes[node].cluster.counters();
                    assert!(!counters.contains_key("dropped_wire_version"));
                }
            }
        }
    }
}

#[test]
fn an_older_node_that_calls_is_named_and_stays_out_until_it_is_upgraded() {
    let releases = [
        Release::Older(2),
        Release::Older(3),
        Release::Named("1.3.0+grapevine.0.2.0"),
        Release::Named("1.3.0+grapevine.0.4.0"),
        Release::Named("1.3.0+grapevine.0.5.0"),
    ];
    let cases = releases.into_iter().flat_map(|release| Nodes::both().map(|it| (it, release)));
    for (mut nodes, release) in cases {
        let new = nodes.start(1, Release::Present, &[]);
        let old = nodes.start(2, release, &[1]);
        let arrivals = nodes.arrivals_at(new);
        nodes.net.run(10 * SETTLED);
        assert_eq!(nodes.refused_by(new), [NodeId(2)]);
        assert_eq!([new, old].map(|node| nodes.net.members(node)), [[addr(1)], [addr(2)]]);
        assert_eq!(nodes.arrivals_at(new), arrivals, "it does not come and go");

        nodes.net.kill(old);
        nodes.start(2, Release::Named("1.3.0+grapevine.0.6.0"), &[1]);
        assert_eq!(nodes.refused_by(new), []);
        assert_eq!(nodes.net.members(new), [1, 2].map(addr));
    }
}

#[test]
fn a_node_that_joins_older_ones_names_them_all_and_its_seed() {
    for mut nodes in Nodes::both() {
        let old = [1, 2].map(|number| nodes.start(number, Release::Older(3), &[1]));
        let new = nodes.start(3, Release::Present, &[1]);
        nodes.net.run(4 * SETTLED);
        assert_eq!(nodes.refused_by(new), [1, 2].map(NodeId));
        assert_eq!(nodes.net.members(new), [addr(3)]);
        assert_eq!(old.map(|node| nodes.net.members(node)), [[1, 2].map(addr); 2]);
        let failures = nodes.net.nodes[new].cluster.seed_troubles();
        let troubles = Vec::from_iter(failures.iter().map(|failure| failure.trouble));
        assert_eq!(troubles, [SeedTrouble::OtherVersion]);
    }
}

#[test]
fn a_node_of_the_previous_release_is_a_member_although_it_has_an_older_peer() {
    for mut nodes in Nodes::both() {
        nodes.start(1, Release::Older(3), &[]);
        let previous = nodes.start(2, Release::Previous, &[1]);
        let new = nodes.start(3, Release::Present, &[2]);
        nodes.net.run(4 * SETTLED);
        assert_eq!(nodes.refused_by(new), [NodeId(1)]);
        assert!(nodes.net.members(new).contains(&addr(2)));
        assert_eq!(nodes.net.members(previous), [1, 2, 3].map(addr));
    }
}
