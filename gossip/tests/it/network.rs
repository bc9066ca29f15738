//! A node on a bad network stays a member where it can, harms no other, and names the cause.

use std::time::Duration;

use grapevine_gossip::cluster::{ClusterEvent, Input, Output, PathTrouble};
use grapevine_gossip::config::Timings;
use grapevine_gossip::identity::Identity;
use grapevine_gossip::membership::Membership;
use grapevine_gossip::message::{Liveness, MemberState, SwimMessage, swim_header};
use grapevine_gossip::{NodeId, ProducerId};
use grapevine_protocol::Moment;

use crate::net::{Net, addr};

const SECOND: Duration = Duration::from_secs(1);

/// Nodes 1 to `count`, which have met.
fn cluster(count: u16) -> Net {
    let mut net = Net::default();
    for number in 1..=count {
        net.start(u64::from(number), 5, addr(number), &[addr(1)]);
    }
    net.run(10 * SECOND);
    assert_eq!(net.members(0).len(), usize::from(count));
    net
}

fn deaths_seen_by(net: &Net, node: usize) -> usize {
    let events = net.nodes[node].events.iter();
    events.filter(|(_, event)| matches!(event, ClusterEvent::MemberDown(_))).count()
}

fn troubles(net: &Net, node: usize) -> Vec<PathTrouble> {
    net.nodes[node].cluster.path_troubles(net.time().at)
}

fn make_topic(net: &mut Net, node: usize, topic: &str) {
    let time = net.time();
    net.nodes[node].cluster.local(time, |own| own.register(ProducerId::NSQD, topic, None));
}

/// Whether `node` holds a registration of `topic` in the node state of the node with the id
/// `owner`.
fn knows(net: &Net, node: usize, owner: u64, topic: &str) -> bool {
    let node_state = net.nodes[node].cluster.catalogue().node_state(NodeId(owner));
    node_state.is_some_and(|node_state| node_state.live().any(|(key, _)| &*key.topic == topic))
}

#[test]
fn a_node_without_udp_stays_a_member_and_both_sides_name_it_until_udp_is_back() {
    let mut net = cluster(4);
    net.without_udp.insert(addr(4));
    net.run(600 * SECOND);
    assert_eq!([0, 1, 2, 3].map(|node| deaths_seen_by(&net, node)), [0; 4]);
    let named = PathTrouble::NoUdpTo(net.nodes[3].cluster.membership().me());
    assert_eq!((troubles(&net, 0), troubles(&net, 3)), (vec![named], vec![PathTrouble::NoUdp]));
    net.without_udp.clear();
    net.run(4 * SECOND);
    assert_eq!((troubles(&net, 0), troubles(&net, 3)), (vec![], vec![]));
}

#[test]
fn topics_and_a_leave_message_pass_a_firewall_without_udp() {
    let mut net = cluster(4);
    net.without_udp.insert(addr(4));
    net.run(5 * SECOND);
    make_topic(&mut net, 0, "outside");
    make_topic(&mut net, 3, "inside");
    net.run(2 * SECOND);
    assert!(knows(&net, 3, 1, "outside") && knows(&net, 0, 4, "inside"));
    let time = net.time();
    net.nodes[3].cluster.leave(time);
    net.run(SECOND);
    assert!(net.nodes[0].cluster.membership().left().contains_key(&NodeId(4)));
}

#[test]
fn a_leave_message_counts_although_its_node_is_already_listed_as_down() {
    let mut net = cluster(2);
    net.kill(1);
    net.run(20 * SECOND);
    assert_eq!(net.members(0), [addr(1)]);

    let time = net.time();
    net.nodes[1].cluster.leave(time);
    while let Some(output) = net.nodes[1].cluster.poll() {
        if let Output::Datagram { bytes, .. } = output {
            net.input(0, Input::Datagram { from: addr(2), bytes: &bytes });
        }
    }
    assert!(net.nodes[0].cluster.membership().left().contains_key(&NodeId(2)));
}

#[test]
fn a_dead_node_is_noticed_where_no_node_has_udp() {
    let mut net = cluster(4);
    net.without_udp.extend((1..=4).map(addr));
    net.run(30 * SECOND);
    net.kill(3);
    net.dark.insert(addr(4));
    net.run(8 * SECOND);
    assert_eq!([0, 1, 2].map(|node| deaths_seen_by(&net, node)), [1; 3]);
}

#[test]
fn a_node_that_hears_no_member_waits_twice_as_long_and_reports_no_death() {
    let mut net = cluster(5);
    for node in 1..5 {
        net.kill(node);
        net.dark.insert(net.nodes[node].addr);
    }
    net.run(7 * SECOND);
    assert_eq!(net.members(0).len(), 5, "the fault may be its own");
    net.recorded = Some(Vec::new());
    net.run(3 * SECOND);
    assert_eq!(net.members(0), [addr(1)]);
    let sent = net.recorded.iter().flatten().filter_map(|(.., bytes)| swim_header(bytes));
    assert_eq!(sent.filter(|header| header.message == SwimMessage::Gossip).count(), 0);
}

#[test]
fn a_link_that_fails_again_and_again_does_not_keep_its_node_out_afterwards() {
    let mut net = cluster(3);
    let cut = [(1, 3), (2, 3), (3, 1), (3, 2)].map(|(from, to)| (addr(from), addr(to)));
    // Each time costs all nodes a renewal, and they have six in a minute.
    for round in 0..9 {
        net.rejected.extend(cut);
        net.run(2 * SECOND);
        net.rejected.clear();
        net.run(4 * SECOND);
        assert_eq!(net.members(2).len(), 3, "round {round}");
        assert_eq!(net.members(0).len(), 3, "round {round}");
    }
}

#[test]
fn a_node_that_advertises_an_address_without_a_route_stays_a_member_and_is_named() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    net.dark.insert(addr(1));
    net.balancers.insert(addr(100), [addr(1)].into());
    net.start(2, 5, addr(2), &[addr(100)]);
    net.run(120 * SECOND);
    assert_eq!([0, 1].map(|node| deaths_seen_by(&net, node)), [0; 2]);
    let named = PathTrouble::Unreachable(net.nodes[0].cluster.membership().me());
    assert_eq!(troubles(&net, 1), [named]);
}

#[test]
fn streams_that_stall_on_large_packets_are_named_until_they_pass() {
    let mut net = cluster(2);
    net.frame_bytes_max = Some(1350);
    for number in 0..400 {
        make_topic(&mut net, 0, &format!("topic-{number}"));
    }
    net.run(15 * SECOND);
    assert!(!knows(&net, 1, 1, "topic-399"));
    let named = PathTrouble::StreamsStall(net.nodes[0].cluster.membership().me());
    assert_eq!(troubles(&net, 1), [named]);
    net.frame_bytes_max = None;
    net.run(45 * SECOND);
    assert!(knows(&net, 1, 1, "topic-399"));
    assert_eq!(troubles(&net, 1), []);
}

#[test]
fn a_node_that_gets_another_address_stays_a_member_with_its_topics() {
    let mut net = cluster(3);
    make_topic(&mut net, 2, "orders");
    net.nodes[2].addr = addr(30);
    net.dark.insert(addr(3));
    net.run(2 * SECOND);
    net.input(2, Input::Moved(addr(30)));
    net.run(10 * SECOND);
    assert_eq!(net.members(0), [1, 2, 30].map(addr));
    assert!(knows(&net, 0, 3, "orders"));
    assert_eq!([0, 1, 2].map(|node| deaths_seen_by(&net, node)), [0; 3]);
}

#[test]
fn a_node_does_not_list_its_own_earlier_identity_as_down() {
    let before = Identity { addr: addr(1), node: NodeId(1), epoch: 5, renew: 0 };
    let rng = rand::SeedableRng::seed_from_u64(1);
    let mut members = Membership::new(before, &Timings::default(), 1, rng);
    let down = MemberState { identity: before, incarnation: 0, liveness: Liveness::Down };
    // The first report makes it renew its identity, so the second is about an earlier one.
    members.apply(Moment(0), &[down.clone(), down], true);
    assert_eq!((members.me().renew, members.known_count()), (1, 1));
    assert_eq!(members.down(), []);
}
