//! Retained messages move between nodes with little disk space. None is lost or doubled on the way.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::cluster::partition::in_own_network;
use crate::operations::troubles::start_on_small_disk;
use crate::support::{Nsqd, assert_says, eventually, set_policy};

const RETENTION: &str = "retention = '1h'\n";

/// A node with a disk of 4 MiB, and one with ample space.
fn small_and_large() -> (Nsqd, Nsqd) {
    let large = Nsqd::start(&[]);
    let mut small = Nsqd::prepare(&[]);
    small.set_seeds(vec![large.gossip()]);
    start_on_small_disk(&mut small);
    assert_says(&small, "status -wait", 0, "2 nodes");
    (small, large)
}

/// Publishes `count` messages of 10 kB.
fn publish(node: &Nsqd, count: usize) -> Vec<String> {
    node.create_channel("t", "c");
    let bodies = Vec::from_iter((0..count).map(|number| format!("{number:>10000}")));
    for body in &bodies {
        node.post_ok("/pub?topic=t", body.as_bytes());
    }
    bodies
}

fn consume(node: &Nsqd, bodies: &[String]) {
    let mut consumer = node.consumer("t", "c", 1);
    assert!(bodies.iter().all(|body| consumer.take() == *body));
}

fn drain(node: &Nsqd) {
    node.post_ok("/drain", b"");
    eventually("it is drained", || node.get("/drain").json()["drained"] == true);
}

/// Checks that a node has exactly one record of each message.
fn assert_replays(node: &Nsqd, bodies: &[String]) {
    node.post_ok("/channel/seek?topic=t&channel=c&to=oldest", b"");
    assert_eq!(node.channel_stats("t", "c")["depth"], bodies.len());
    // A message that has had an attempt keeps it, and comes before the replayed ones.
    let mut consumer = node.consumer("t", "c", 1);
    let mut replayed = Vec::from_iter(bodies.iter().map(|_| consumer.take()));
    replayed.sort();
    assert!(replayed == bodies);
}

/// Leaves 15 % of a small disk free, which is too little for retained messages.
fn fill(small: &Nsqd) {
    let disk = rustix::fs::statvfs(small.data_path()).expect("the disk");
    let filler = File::create(small.data_path().join("filler")).expect("the filler");
    // Only the alarm, which comes and goes, shows that the node has measured its disk.
    for (percent_free, is_low) in [(5, 1), (15, 0)] {
        let bytes = (disk.f_bavail - disk.f_blocks * percent_free / 100) * disk.f_frsize;
        filler.set_len(bytes).expect("the filler");
        filler.write_all_at(&vec![0; bytes as usize], 0).expect("it fits");
        let alarm = format!("grapevine_disk_low {is_low}\n");
        eventually("it has measured", || small.get("/metrics").text().contains(&alarm));
    }
}

#[test]
#[ignore = "needs user, network and mount namespaces, with unshare and ip"]
fn a_drain_moves_a_retained_file_that_the_disk_has_no_space_to_copy() {
    in_own_network(a_drain_moves_a_retained_file_that_the_disk_has_no_space_to_copy, || {
        let (mut small, large) = small_and_large();
        let bodies = publish(&small, 220);
        set_policy(&small, RETENTION);
        consume(&small, &bodies[..100]);
        drain(&small);
        assert!(small.terminate().success());
        assert_replays(&large, &bodies);
    });
}

#[test]
#[ignore = "needs user, network and mount namespaces, with unshare and ip"]
fn a_new_channel_at_the_next_home_gets_the_file_that_moves_there_in_parts() {
    in_own_network(a_new_channel_at_the_next_home_gets_the_file_that_moves_there_in_parts, || {
        let (small, large) = small_and_large();
        set_policy(&small, "once = '1m'\n");
        let bodies = publish(&small, 220);
        set_policy(&small, &format!("{RETENTION}once = '1m'\n"));
        consume(&small, &bodies);
        small.post_ok("/drain", b"");
        eventually("it has moved", || large.get("/health/report").json()["home_of"][0] == "t");
        let create = || large.post("/channel/create?topic=t&channel=new&from=oldest", b"").status;
        eventually("the channel is created", || create() == 200);
        large.wait_for_stat("t", "new", "depth", bodies.len() as u64);
    });
}

#[test]
#[ignore = "needs user, network and mount namespaces, with unshare and ip"]
fn older_messages_that_get_replicas_on_a_small_disk_are_copied_once() {
    in_own_network(older_messages_that_get_replicas_on_a_small_disk_are_copied_once, || {
        let (mut small, large) = small_and_large();
        let bodies = publish(&small, 140);
        set_policy(&small, RETENTION);
        consume(&small, &bodies[..100]);
        set_policy(&small, &format!("{RETENTION}replicas = 2\n"));
        let has_chapter = || large.get("/replicas?topic=t").text().contains("holders");
        eventually("the messages have a replica", has_chapter);
        drain(&small);
        assert!(small.terminate().success());
        assert_replays(&large, &bodies);
    });
}

#[test]
#[ignore = "needs user, network and mount namespaces, with unshare and ip"]
fn a_drain_gives_no_retained_messages_to_a_node_that_would_delete_them() {
    in_own_network(a_drain_gives_no_retained_messages_to_a_node_that_would_delete_them, || {
        let (small, large) = small_and_large();
        fill(&small);
        set_policy(&large, RETENTION);
        let bodies = publish(&large, 10);
        consume(&large, &bodies);
        // A chapter with an unfinished message would move in any case.
        let finished = || large.get("/replicas?topic=t").json()["chapters"][0]["finished"].take();
        eventually("all messages are finished", || finished() == bodies.len());
        drain(&large);
        assert_eq!(large.get("/drain").json()["retained"][0]["messages"], bodies.len());
    });
}
