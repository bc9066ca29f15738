//! Replicas whose files are damaged or gone, and what a power cut may leave of them.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use crate::replication::replicas::{take_all_of_channel, wait_for_replicas};
use crate::support::{Cluster, Nsqd, Trouble, eventually};

const FLAGS: [&str; 2] = ["-replicas=2", "-takeover-after=1s"];

fn bodies() -> BTreeSet<String> {
    (0..50).map(|number| format!("message {number:02}")).collect()
}

/// Two nodes that both have [`bodies`] for the channels `c` and `d`.
fn pair() -> Cluster {
    let cluster = Cluster::with(2, &FLAGS);
    let writer = &cluster.nodes[0];
    wait_for_replicas(writer, "first");
    for channel in ["c", "d"] {
        writer.create_channel("t", channel);
    }
    writer.post_ok("/mpub?topic=t", Vec::from_iter(bodies()).join("\n").as_bytes());
    cluster.wait_until_agreed();
    eventually("both nodes have the messages", || {
        let chapters = cluster.nodes[1].get("/replicas?topic=t").json();
        chapters["chapters"][0]["messages"] == 50
    });
    cluster
}

/// The same, killed.
fn killed_pair() -> Cluster {
    let mut cluster = pair();
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster
}

/// A file of the only chapter of topic `t`, or of its dead letters if it has any.
fn file(node: &Nsqd, name: &str) -> PathBuf {
    let chapters_of = |topic| node.data_path().join(format!("chapters/{topic}.topic")).read_dir();
    let mut chapters = chapters_of("t.c.dead").or_else(|_| chapters_of("t")).expect("a folder");
    chapters.next().expect("a chapter").expect("an entry").path().join(name)
}

#[test]
fn all_channels_get_the_messages_of_a_chapter_whose_states_are_empty_or_gone() {
    let mut cluster = killed_pair();
    std::fs::remove_file(file(&cluster.nodes[0], "chapter.state")).expect("a file");
    std::fs::write(file(&cluster.nodes[1], "chapter.state"), "").expect("a file");
    for node in &mut cluster.nodes {
        node.launch();
    }
    for channel in ["c", "d"] {
        take_all_of_channel("t", channel, &[&cluster.nodes[0]], bodies());
    }
}

const SEGMENT: &str = "00000000000000000000.seg";

/// Where a body is in a node's replica; `None` if it is damaged.
fn position(node: &Nsqd, body: &str) -> Option<u64> {
    let bytes = std::fs::read(file(node, SEGMENT)).expect("a file");
    bytes.windows(body.len()).position(|it| it == body.as_bytes()).map(|at| at as u64)
}

/// Changes one byte of a body in a node's replica.
fn damage(node: &Nsqd, body: &str) {
    let segment = std::fs::File::options().write(true).open(file(node, SEGMENT)).expect("a file");
    segment.write_all_at(b"?", position(node, body).expect("a body")).expect("a write");
}

#[test]
fn a_damaged_message_is_skipped_and_comes_when_a_node_with_a_replica_returns() {
    let mut cluster = killed_pair();
    let replica = &mut cluster.nodes[1];
    damage(replica, "message 07");
    replica.launch();
    let mut others = bodies();
    let damaged = BTreeSet::from_iter(others.take("message 07"));
    assert_eq!(take_all_of_channel("t", "c", &[replica], others), 0);
    cluster.nodes[0].launch();
    take_all_of_channel("t", "c", &Vec::from_iter(&cluster.nodes), damaged);
}

#[test]
fn replicas_that_are_damaged_in_different_places_repair_each_other() {
    let mut cluster = killed_pair();
    damage(&cluster.nodes[0], "message 07");
    damage(&cluster.nodes[1], "message 31");
    for node in &mut cluster.nodes {
        node.launch();
    }
    take_all_of_channel("t", "c", &Vec::from_iter(&cluster.nodes), bodies());
}

#[test]
fn the_scrub_repairs_a_replica_that_nobody_reads() {
    let cluster = pair();
    let replica = &cluster.nodes[1];
    damage(replica, "message 07");
    eventually("the message is repaired", || {
        replica.get("/metrics").text().contains("grapevine_replica_repaired_messages_total 1")
    });
    assert!(position(replica, "message 07").is_some());
}

#[test]
fn damage_that_only_an_absent_node_can_repair_is_a_trouble_until_that_node_returns() {
    let mut cluster = pair();
    cluster.nodes[1].kill();
    damage(&cluster.nodes[0], "message 07");
    let is_reported =
        |node: &Nsqd| node.get("/health/report").text().contains("1 message is damaged");
    eventually("it is reported", || is_reported(&cluster.nodes[0]));
    cluster.nodes[1].launch();
    eventually("it is repaired", || !is_reported(&cluster.nodes[0]));
    assert!(position(&cluster.nodes[0], "message 07").is_some());
}

#[test]
fn a_return_of_dead_letters_keeps_a_damaged_one_for_the_absent_node_that_has_it() {
    let mut cluster = Cluster::with(2, &FLAGS);
    let [writer, replica] = &mut cluster.nodes[..] else { unreachable!() };
    wait_for_replicas(writer, "first");
    writer.create_channel("t", "c");
    writer.post_ok("/mpub?topic=t.c.dead", Vec::from_iter(bodies()).join("\n").as_bytes());
    eventually("both nodes have the letters", || {
        replica.get("/replicas?topic=t.c.dead").json()["chapters"][0]["messages"] == 50
    });
    replica.kill();
    damage(writer, "message 07");
    let says = |text| writer.get("/health/report").text().contains(text);
    eventually("it is skipped", || says("The repair is waiting for a node"));
    assert_eq!(writer.post("/dead/return?topic=t&channel=c", b"").status, 200);
    replica.launch();
    eventually("it is repaired", || !says("damaged on its disk"));
    assert_eq!(writer.post("/dead/return?topic=t&channel=c", b"").status, 200);
    take_all_of_channel("t", "c", &[writer, replica], bodies());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn no_file_is_replaced_by_one_that_is_not_synced() {
    let trouble = Trouble::new("WATCHES_RENAMES");
    let mut node = trouble.node_with(&["-replicas=2"]);
    node.create_channel("t", "c");
    let mut consumer = node.consumer("t", "c", 1);
    let files = ["chapter.state", "message-ids", "pauses-and-deletions"];
    eventually("each file was replaced", || {
        node.post_ok("/pub?topic=t", b"x");
        consumer.take();
        node.post_ok("/channel/pause?topic=t&channel=c", b"");
        node.post_ok("/channel/unpause?topic=t&channel=c", b"");
        let log = node.log();
        let is_replaced =
            |file| log.lines().any(|it| it.starts_with("replaced") && it.ends_with(file));
        files.into_iter().all(is_replaced)
    });
    node.terminate();
    assert!(!node.log().contains("replaced unsynced"), "{}", node.log());
}
