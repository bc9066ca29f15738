//! Seeds are matched by the node that answers, and a seed that fails says why.

use std::time::Duration;

use grapevine_gossip::cluster::ClusterTime;
use grapevine_gossip::cluster::{Boot, ClusterEvent, SeedFailure, SeedTrouble};
use grapevine_gossip::envelope::{KEY_BYTES, Key, Keyring};
use grapevine_gossip::identity::ClusterId;

use grapevine_gossip::Producer;
use grapevine_protocol::VERSION;

use crate::net::{Net, addr, boot};

const SECOND: Duration = Duration::from_secs(1);

/// The address of a load balancer, or of a router with NAT.
const FRONT: u16 = 100;

fn lead_to(net: &mut Net, numbers: &[u16]) {
    net.balancers.insert(addr(FRONT), numbers.iter().copied().map(addr).collect());
}

fn calls_to_the_front(net: &mut Net, time: Duration) -> usize {
    net.called.clear();
    net.run(time);
    net.called.iter().filter(|called| **called == addr(FRONT)).count()
}

#[test]
fn a_seed_under_another_address_is_left_alone_until_its_node_is_down() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    lead_to(&mut net, &[1]);
    net.start(2, 5, addr(2), &[addr(FRONT)]);
    net.run(SECOND);
    assert_eq!(calls_to_the_front(&mut net, 120 * SECOND), 0);
    assert_eq!(net.nodes[1].cluster.seed_troubles(), []);
    assert!(net.nodes[1].cluster.id().is_drawn());
    net.kill(0);
    net.start(3, 5, addr(3), &[]);
    lead_to(&mut net, &[3]);
    net.run(10 * SECOND);
    assert_eq!(net.members(1), [addr(2), addr(3)]);
}

#[test]
fn a_node_that_reaches_itself_first_has_the_cluster_before_it_says_so() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    lead_to(&mut net, &[2, 2, 2, 1]);
    net.start(2, 5, addr(2), &[addr(FRONT)]);
    net.run(SECOND);
    let events = Vec::from_iter(net.nodes[1].events.iter().map(|(_, event)| event));
    assert!(matches!(events[..], [ClusterEvent::MemberUp(_), ClusterEvent::Synced]), "{events:?}");
}

#[test]
fn two_clusters_that_have_formed_behind_one_load_balancer_become_one() {
    let mut net = Net::default();
    for (number, first) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
        lead_to(&mut net, &[first]);
        net.start(u64::from(number), 5, addr(number), &[addr(FRONT)]);
        net.run(SECOND);
        net.rejected.insert((addr(number), addr(FRONT)));
    }
    net.rejected.clear();
    assert_eq!((net.members(0).len(), net.members(2).len()), (2, 2));
    lead_to(&mut net, &[1, 2, 3, 4]);
    net.run(40 * SECOND);
    assert_eq!([0, 1, 2, 3].map(|node| net.members(node).len()), [4; 4]);
    // Only the two nodes that have seen it lead to several go on, about every 15 s.
    assert!(calls_to_the_front(&mut net, 150 * SECOND) <= 24);
}

#[test]
fn channels_may_be_missed_until_every_seed_has_answered() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    net.start(2, 5, addr(2), &[addr(1), addr(3)]);
    net.run(5 * SECOND);
    assert_eq!(net.members(1), [addr(1), addr(2)]);
    assert!(net.nodes[1].cluster.silence(net.time().at).is_some());
    net.start(3, 5, addr(3), &[]);
    net.run(40 * SECOND);
    assert_eq!(net.nodes[1].cluster.silence(net.time().at), None);
}

#[test]
fn a_machine_that_joins_after_a_name_has_got_its_address_expects_older_nodes_as_long_as_the_others()
{
    let mut net = Net::default();
    let start = |net: &mut Net, number: u16| {
        let node = net.start(number.into(), 5, addr(number), &[addr(2)]);
        net.nodes[node].cluster.set_seed_names(&["nsq.example:4162".to_owned()]);
    };
    let are_holding = |net: &Net| {
        Vec::from_iter(net.nodes.iter().map(|it| it.cluster.silence(net.time().at).is_some()))
    };
    net.unlisted.insert(addr(2));
    start(&mut net, 1);
    net.run(SECOND);
    net.unlisted.clear();
    start(&mut net, 2);
    net.run(40 * SECOND);
    start(&mut net, 3);
    net.run(70 * SECOND);
    assert_eq!(are_holding(&net), [true; 3]);
    net.run(15 * SECOND);
    assert_eq!(are_holding(&net), [false; 3]);
}

/// Starts a node with its record, which tells the others its release.
fn start_described(net: &mut Net, node: u64, epoch: u64, at: u16) -> usize {
    let index = net.start(node, epoch, addr(at), &[addr(1)]);
    let producer = Producer { version: VERSION.to_owned(), tcp_port: 4150, ..Producer::default() };
    let time = net.time();
    net.nodes[index].cluster.local(time, |own| own.set_producer_info(producer));
    index
}

#[test]
fn a_channel_is_missed_while_the_lookup_of_a_silent_member_may_be_out_of_date() {
    for (silent_for, is_missed) in [(10 * SECOND, true), (60 * SECOND, false)] {
        let mut net = Net::default();
        for number in 1..=3 {
            let index = start_described(&mut net, number.into(), 5, number);
            let time = net.time();
            net.nodes[index].cluster.local(time, |own| own.register_new_topic("t"));
        }
        net.run(10 * SECOND);
        net.dark.insert(addr(3));
        net.rejected.extend([1, 2].map(|to| (addr(3), addr(to))));
        net.run(silent_for);

        // The wall clocks of these nodes stand at 0, which is no time of creation.
        let time = ClusterTime { wall_ns: 1, ..net.time() };
        net.nodes[0].cluster.local(time, |own| {
            own.expect_subscribed_channel("t", "c");
            own.register_new_channel("t", "c", None);
        });
        net.run(SECOND);
        assert_eq!(net.nodes[1].cluster.catalogue().has_missed_channels(), is_missed);
    }
}

#[test]
fn a_node_that_starts_in_a_partition_knows_that_members_are_silent_and_tells_those_that_join() {
    // The longer partition outlasts the list that was stored before it.
    for before_restart in [SECOND, 70 * SECOND] {
        let mut net = Net::default();
        for number in 1..=3 {
            start_described(&mut net, number.into(), 5, number);
        }
        net.run(5 * SECOND);
        // A refused connection would show that the process is gone.
        net.dark.extend([addr(2), addr(3)]);
        net.rejected.extend([(2, 1), (3, 1), (2, 4), (3, 4)].map(|(a, b)| (addr(a), addr(b))));
        net.run(before_restart);
        net.kill(0);

        let again = start_described(&mut net, 1, 9, 1);
        let stored = net.nodes[0].stored_members.clone();
        let now = net.time().at;
        net.nodes[again].cluster.restore_members(now, &stored);
        let new = start_described(&mut net, 4, 5, 4);
        net.run(10 * SECOND);
        let silences =
            |net: &Net| [again, new].map(|it| net.nodes[it].cluster.silence(net.time().at));
        assert_eq!(net.members(new), [addr(1), addr(4)]);
        assert!(silences(&net).iter().all(Option::is_some), "{before_restart:?}");

        net.rejected.clear();
        net.dark.clear();
        net.run(40 * SECOND);
        assert_eq!(silences(&net), [None, None], "{before_restart:?}");
    }
}

fn trouble_of(net: &mut Net) -> SeedTrouble {
    net.run(2 * SECOND);
    let [SeedFailure { addr: called, trouble, .. }] = net.nodes[1].cluster.seed_troubles()[..]
    else {
        panic!("one seed fails")
    };
    assert_eq!(called, Some(addr(1)));
    trouble
}

#[test]
fn a_seed_with_another_name_or_cluster_id_says_which() {
    let mut net = Net::default();
    net.start(1, 5, addr(1), &[]);
    net.boot(Boot { cluster_name: "other".to_owned(), ..boot(2, 5, addr(2)) }, &[addr(1)]);
    assert_eq!(trouble_of(&mut net), SeedTrouble::OtherName);

    let mut net = Net::default();
    for (number, seeds) in [(1, &[][..]), (2, &[addr(1)])] {
        let node = net.start(u64::from(number), 5, addr(number), seeds);
        net.nodes[node].cluster.restore_id(ClusterId(u64::from(number)));
    }
    assert_eq!(trouble_of(&mut net), SeedTrouble::OtherCluster);
}

#[test]
fn a_seed_without_a_common_key_says_so_and_knows_the_caller() {
    let ring = |(id, byte)| Keyring::new(vec![Key { id, secret: [byte; KEY_BYTES] }], id).unwrap();
    for keys in [
        [Some((1, 1)), Some((1, 2))],
        [Some((1, 1)), Some((2, 2))],
        [Some((1, 1)), None],
        [None, Some((1, 1))],
    ] {
        let mut net = Net::default();
        net.start(1, 5, addr(1), &[]);
        net.start(2, 5, addr(2), &[addr(1)]);
        let time = net.time();
        for (node, key) in net.nodes.iter_mut().zip(keys) {
            if let Some(key) = key {
                node.cluster.set_keys(time, ring(key), [7; KEY_BYTES]);
            }
        }
        assert_eq!(trouble_of(&mut net), SeedTrouble::OtherKey, "{keys:?}");
        assert_eq!(net.nodes[0].cluster.refused_caller(net.time().at), Some(addr(2).ip()));
    }
}
