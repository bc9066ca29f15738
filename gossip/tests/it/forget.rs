//! A member that is down is forgotten after the time that it has announced.

use std::time::Duration;

use grapevine_gossip::Producer;
use grapevine_gossip::envelope::WIRE_VERSION;
use grapevine_gossip::message::describe;

use crate::net::{Net, addr};

const SECOND: Duration = Duration::from_secs(1);

/// Starts node `number`. Without a `forget_after`, it announces none.
fn start(net: &mut Net, number: u16, seed: u16, forget_after: Option<u32>) -> usize {
    let index = net.start(number.into(), 5, addr(number), &[addr(seed)]);
    let now = net.time();
    let cluster = &mut net.nodes[index].cluster;
    match forget_after {
        Some(seconds) => cluster.set_forget_after(seconds * SECOND),
        None => cluster.pretend_version(WIRE_VERSION),
    }
    let producer = Producer { tcp_port: number, ..Producer::default() };
    cluster.local(now, |own| own.set_producer_info(producer));
    index
}

fn awaited(net: &Net, index: usize) -> Vec<u64> {
    net.nodes[index].cluster.membership().absences().awaited().map(|it| it.node.0).collect()
}

#[test]
fn old_and_new_nodes_forget_a_member_after_its_own_time() {
    let mut net = Net::default();
    for (number, forget_after) in [(1, Some(60)), (2, Some(30)), (3, Some(90)), (4, None)] {
        start(&mut net, number, 1, forget_after);
    }
    net.run(5 * SECOND);
    for index in 1..4 {
        net.kill(index);
    }
    net.run(15 * SECOND);
    let new = start(&mut net, 5, 1, Some(60));
    for (seconds, down) in [(5, &[2, 3, 4][..]), (20, &[3, 4]), (30, &[3]), (30, &[])] {
        net.run(seconds * SECOND);
        assert_eq!([awaited(&net, 0), awaited(&net, new)], [down, down]);
        assert_eq!(net.nodes[0].cluster.membership().down().len(), down.len());
    }
    assert_eq!(net.nodes[0].cluster.take_forgotten().len(), 3);
}

#[test]
fn release_0_5_0_gets_no_new_message_and_an_idle_cluster_sends_none() {
    let mut net = Net::default();
    net.recorded = Some(Vec::new());
    for (number, forget_after) in [(1, None), (2, Some(30)), (3, Some(30))] {
        start(&mut net, number, 1, forget_after);
    }
    for expected in [&[addr(2), addr(3)][..], &[]] {
        net.run(10 * SECOND);
        let sent = net.recorded.replace(Vec::new()).unwrap().into_iter();
        let new = sent.filter(|(_, _, bytes)| describe(bytes).contains("announcements"));
        let receivers = std::collections::BTreeSet::from_iter(new.map(|(_, to, _)| to));
        assert_eq!(Vec::from_iter(receivers), expected);
    }
}

#[test]
fn a_partition_heals_without_a_seed_long_after_both_sides_have_forgotten_each_other() {
    for seconds in [30, 600] {
        let mut net = Net::default();
        for number in 1..=3 {
            start(&mut net, number, 1, Some(10));
        }
        net.run(5 * SECOND);
        net.kill(0);
        net.rejected.extend([(addr(2), addr(3)), (addr(3), addr(2))]);
        net.run(seconds * SECOND);
        assert!(awaited(&net, 1).is_empty() && awaited(&net, 2).is_empty());
        net.rejected.clear();
        net.run(30 * SECOND);
        assert_eq!([net.members(1), net.members(2)], [[addr(2), addr(3)]; 2]);
    }
}

#[test]
fn a_node_that_hears_of_a_forgotten_members_death_does_not_wait_for_it() {
    let mut net = Net::default();
    start(&mut net, 1, 1, Some(600));
    let gone = start(&mut net, 2, 1, Some(2));
    net.run(5 * SECOND);
    net.kill(gone);
    // The first node is alone now, so the next member gets its broadcast of the death.
    net.run(10 * SECOND);
    let new = start(&mut net, 3, 1, Some(600));
    net.run(10 * SECOND);
    assert_eq!((awaited(&net, 0), awaited(&net, new)), (vec![], vec![]));
}
