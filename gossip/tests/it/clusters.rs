//! Only the name of a seed merges two clusters with ids, and ids never split a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::identity::ClusterId;
use grapevine_gossip::{Producer, ProducerId};

use grapevine_protocol::VERSION;

use crate::net::{Net, addr};

/// Time after which each cluster has an id.
const DRAWN: Duration = Duration::from_secs(100);

fn id(net: &Net, node: usize) -> ClusterId {
    net.nodes[node].cluster.id()
}

/// Starts a node that stored `id` in its last run.
fn start(net: &mut Net, number: u16, seeds: &[u16], id: ClusterId) -> usize {
    let seeds: Vec<SocketAddr> = seeds.iter().copied().map(addr).collect();
    let node = net.start(u64::from(number), 5, addr(number), &seeds);
    net.nodes[node].cluster.restore_id(id);
    node
}

fn make_topic(net: &mut Net, node: usize) {
    let time = net.time();
    net.nodes[node].cluster.local(time, |own| own.register(ProducerId::NSQD, "t", None));
}

/// Nodes 1 and 2 are one cluster, 3 and 4 another. Each has a topic and an id.
fn two_clusters() -> Net {
    let mut net = Net::default();
    for (number, seeds) in [(1, &[][..]), (2, &[1]), (3, &[]), (4, &[3])] {
        let node = start(&mut net, number, seeds, ClusterId::NONE);
        make_topic(&mut net, node);
    }
    net.run(DRAWN);
    let ids = [0, 1, 2, 3].map(|node| id(&net, node));
    assert!(ids[0].is_drawn() && ids[2].is_drawn() && ids[0] != ids[2], "{ids:?}");
    assert_eq!((ids[0], ids[2]), (ids[1], ids[3]));
    net
}

#[test]
fn nodes_that_start_together_agree_on_one_id() {
    let mut net = Net::default();
    let nodes: Vec<usize> =
        (1..=9).map(|number| start(&mut net, number, &[1, 2], ClusterId::NONE)).collect();
    net.run(Duration::from_secs(50));
    assert!(!id(&net, 0).is_drawn(), "others may still come");
    net.run(DRAWN);
    assert!(id(&net, 0).is_drawn());
    for node in nodes {
        assert_eq!((id(&net, node), net.nodes[node].stored_id), (id(&net, 0), id(&net, 0)));
    }
}

#[test]
fn a_partition_while_the_id_is_drawn_does_not_split_a_cluster_for_good() {
    let mut split = 0;
    for millis in (55_000..62_000).step_by(500) {
        let mut net = Net::default();
        for number in 1..=3 {
            let node = start(&mut net, number, &[1], ClusterId::NONE);
            make_topic(&mut net, node);
        }
        net.run(Duration::from_millis(millis));
        net.rejected.extend([(1, 3), (2, 3), (3, 1), (3, 2)].map(|(a, b)| (addr(a), addr(b))));
        net.run(Duration::from_secs(30));
        split += u32::from(id(&net, 2).is_drawn() && id(&net, 2) != id(&net, 0));
        net.rejected.clear();
        net.run(DRAWN);
        assert_eq!((net.members(2).len(), id(&net, 2)), (3, id(&net, 0)), "cut at {millis} ms");
    }
    assert!(split > 0, "both sides drew an id in some run");
}

#[test]
fn a_young_cluster_heals_although_each_side_has_forgotten_the_other_before_its_draw() {
    let mut net = Net::default();
    for number in 1..=4 {
        let node = start(&mut net, number, &[1], ClusterId::NONE);
        net.nodes[node].cluster.set_forget_after(Duration::from_secs(20));
        make_topic(&mut net, node);
    }
    net.run(Duration::from_secs(10));
    for (one, other) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        net.rejected.extend([(addr(one), addr(other)), (addr(other), addr(one))]);
    }
    net.run(DRAWN);
    assert!(id(&net, 0).is_drawn() && id(&net, 2).is_drawn() && id(&net, 0) != id(&net, 2));
    net.rejected.clear();
    net.run(DRAWN);
    for node in 0..4 {
        assert_eq!((net.members(node).len(), id(&net, node)), (4, id(&net, 0)));
    }
}

#[test]
fn a_member_that_has_drawn_an_id_and_crashed_at_once_comes_back() {
    let mut net = Net::default();
    for number in 1..=3 {
        start(&mut net, number, &[1], ClusterId::NONE);
    }
    net.run(Duration::from_secs(50));
    net.kill(2);
    net.run(DRAWN);
    let again = net.start(3, 9, addr(3), &[addr(1)]);
    net.nodes[again].cluster.restore_id(ClusterId(u64::MAX));
    net.run(Duration::from_secs(5));
    assert_eq!((net.members(again).len(), id(&net, again)), (3, id(&net, 0)));
}

#[test]
fn an_id_that_nobody_has_heard_of_does_not_split_a_cluster_whose_nodes_all_restart() {
    let mut net = Net::default();
    for number in 1..=3 {
        start(&mut net, number, &[1], ClusterId::NONE);
    }
    let drawer = (0..DRAWN.as_millis()).find_map(|_| {
        net.run(Duration::from_millis(1));
        (0..3).find(|node| id(&net, *node).is_drawn())
    });
    net.kill(drawer.expect("one node draws an id"));
    net.run(DRAWN);

    let stored = [0, 1, 2].map(|node| net.nodes[node].stored_id);
    (0..3).for_each(|node| net.kill(node));
    for (number, stored) in (1..).zip(stored) {
        let again = net.start(u64::from(number), 9, addr(number), &[addr(1)]);
        net.nodes[again].cluster.restore_id(stored);
    }
    net.run(Duration::from_secs(20));
    let first = stored.into_iter().find(|it| it.is_drawn()).expect("the others have stored one");
    for node in 3..6 {
        assert_eq!((net.members(node).len(), id(&net, node)), (3, first));
    }
}

#[test]
fn a_cluster_with_a_missing_seed_stays_apart_from_one_that_gets_the_seeds_address() {
    let mut net = Net::default();
    for (number, seeds) in [(1, [1, 2, 9]), (2, [1, 2, 9]), (3, [3, 4, 8]), (4, [3, 4, 8])] {
        start(&mut net, number, &seeds, ClusterId::NONE);
    }
    net.run(DRAWN);
    let ids = [id(&net, 0), id(&net, 2)];
    assert!(ids[0].is_drawn() && ids[1].is_drawn() && ids[0] != ids[1], "{ids:?}");
    let new = start(&mut net, 9, &[3, 4, 8], ClusterId::NONE);
    net.run(DRAWN);
    assert_eq!((net.members(0), id(&net, 0)), (vec![addr(1), addr(2)], ids[0]));
    assert_eq!((net.members(new), id(&net, new)), (vec![addr(3), addr(4), addr(9)], ids[1]));
}

#[test]
fn a_seed_that_comes_late_joins_its_cluster() {
    let mut net = Net::default();
    for number in [1, 2] {
        start(&mut net, number, &[1, 2, 3], ClusterId::NONE);
    }
    net.run(DRAWN);
    let drawn = id(&net, 0);
    let late = start(&mut net, 3, &[1, 2, 3], ClusterId::NONE);
    net.run(DRAWN);
    assert_eq!((net.members(late).len(), id(&net, late), id(&net, 0)), (3, drawn, drawn));
}

#[test]
fn a_cluster_that_starts_in_a_partition_becomes_one_when_that_heals() {
    let mut net = Net::default();
    for (one, other) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        net.rejected.extend([(addr(one), addr(other)), (addr(other), addr(one))]);
    }
    for number in 1..=4 {
        let node = start(&mut net, number, &[1, 3], ClusterId::NONE);
        make_topic(&mut net, node);
    }
    net.run(2 * DRAWN);
    assert!((0..4).all(|node| !id(&net, node).is_drawn()), "nodes 1 and 3 have reached no seed");
    net.rejected.clear();
    net.run(2 * DRAWN);
    assert!(id(&net, 0).is_drawn());
    for node in 0..4 {
        assert_eq!((net.members(node).len(), id(&net, node)), (4, id(&net, 0)));
    }
}

/// Starts a node of the group with the id `group`. Its seed has this name, and leads to `seed`.
fn start_named(net: &mut Net, number: u16, seed: Option<(&str, u16)>, group: u64) -> usize {
    let seeds = Vec::from_iter(seed.map(|(_, number)| number));
    let node = start(net, number, &seeds, ClusterId(group));
    let time = net.time();
    let cluster = &mut net.nodes[node].cluster;
    cluster.set_seed_names(&Vec::from_iter(seed.map(|(name, _)| name.to_owned())));
    let hostname = format!("m{number}");
    let producer =
        Producer { hostname, version: VERSION.into(), tcp_port: 4150, ..Producer::default() };
    cluster.local(time, |own| own.set_producer_info(producer));
    make_topic(net, node);
    node
}

#[test]
fn groups_merge_by_a_common_seed_name_or_a_host_name_and_by_nothing_else() {
    // Node 3 has a seed that comes to lead to node 1, which has no seeds of its own.
    for (name_of_2, name_of_3, merges) in [
        ("nsq.example:1", "NSQ.example.:1", true),
        ("10.0.0.1:1", "m1:1", true),
        ("10.0.0.1:1", "m2:2", true),
        ("10.0.0.1:1", "m1:2", false),
        ("nsq.example:1", "staging.example:1", false),
        ("10.0.0.1:1", "10.0.0.1:1", false),
        ("localhost:1", "localhost:1", false),
    ] {
        for (one, other) in [(7, 8), (8, 7)] {
            let mut net = Net::default();
            start_named(&mut net, 1, None, one);
            start_named(&mut net, 2, Some((name_of_2, 1)), one);
            start_named(&mut net, 3, Some((name_of_3, 4)), other);
            start_named(&mut net, 4, None, other);
            net.run(DRAWN);
            net.nodes[2].seeds = vec![addr(1)];
            net.run(Duration::from_secs(45));

            let case = format!("{name_of_2} {name_of_3} {one}");
            for node in 0..4 {
                let own = if node < 2 { one } else { other };
                let expected = if merges { (4, ClusterId(7)) } else { (2, ClusterId(own)) };
                assert_eq!((net.members(node).len(), id(&net, node)), expected, "{case}");
                assert_eq!(net.nodes[node].stored_id == ClusterId(7), merges && own == 8, "{case}");
            }
            let reported =
                [0, 2].map(|node| net.nodes[node].cluster.other_cluster_at(net.time().at));
            assert_eq!(reported, [3, 1].map(|it| (!merges).then(|| addr(it))), "{case}");
        }
    }
}

#[test]
fn a_group_draws_no_id_while_a_member_waits_for_its_seed() {
    let mut net = Net::default();
    start(&mut net, 4, &[3], ClusterId::NONE);
    start(&mut net, 5, &[4], ClusterId::NONE);
    net.run(3 * DRAWN);
    assert_eq!((net.members(1).len(), id(&net, 1)), (2, ClusterId::NONE));
    start(&mut net, 3, &[], ClusterId(9));
    net.run(Duration::from_secs(20));
    assert_eq!((net.members(1).len(), id(&net, 1)), (3, ClusterId(9)));
}

#[test]
fn a_seed_in_each_of_two_clusters_does_not_join_them() {
    let mut net = two_clusters();
    let new = start(&mut net, 5, &[1, 3], ClusterId::NONE);
    net.run(DRAWN);
    let sides = [[addr(1), addr(2)], [addr(3), addr(4)]];
    let joined = usize::from(id(&net, new) != id(&net, 0));
    assert_eq!(net.members(new), [&sides[joined][..], &[addr(5)]].concat());
    assert_eq!(net.members(2 * (1 - joined)), sides[1 - joined]);
    assert!(net.nodes[new].cluster.counters()["strangers_turned_away"] > 0);
}

#[test]
fn a_first_node_that_lost_its_disk_comes_back_to_its_cluster() {
    let mut net = two_clusters();
    net.kill(0);
    net.run(Duration::from_secs(10));
    // The new process has another node id, no seeds, and a topic at once.
    let again = net.start(100, 9, addr(1), &[]);
    make_topic(&mut net, again);
    net.run(DRAWN);
    assert_eq!(net.members(1), [addr(1), addr(2)]);
    assert_eq!(id(&net, again), id(&net, 1));
}

#[test]
fn data_paths_without_an_id_get_one_and_split_no_running_cluster() {
    let mut net = Net::default();
    for number in 1..=3 {
        start(&mut net, number, &[1, 2, 3], ClusterId::NONE);
    }
    net.run(DRAWN);
    let before = id(&net, 0);
    // One node is restored from a backup that is older than the id.
    net.kill(2);
    net.run(Duration::from_secs(10));
    let again = net.start(3, 9, addr(3), &[1, 2, 3].map(addr));
    net.nodes[again].cluster.restore_id(ClusterId::NONE);
    net.run(Duration::from_secs(5));
    assert_eq!(net.members(again), [1, 2, 3].map(addr));
    assert_eq!((id(&net, again), id(&net, 0)), (before, before));
}

#[test]
fn nodes_that_were_always_alone_become_one_cluster_with_their_topics() {
    let mut net = Net::default();
    for number in [1, 2] {
        let node = start(&mut net, number, &[], ClusterId::NONE);
        make_topic(&mut net, node);
    }
    net.run(DRAWN);
    net.kill(1);
    let again = net.start(2, 6, addr(2), &[addr(1)]);
    make_topic(&mut net, again);
    let stored = id(&net, 1);
    net.nodes[again].cluster.restore_id(stored);
    net.run(DRAWN);
    assert_eq!(net.members(0), [addr(1), addr(2)]);
    assert!(id(&net, 0).is_drawn() && id(&net, 0) == id(&net, again));
}
