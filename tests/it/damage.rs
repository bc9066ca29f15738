//! Replicas whose files are damaged or gone, and what a power cut may leave of them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::copies::{take_all_of_channel, wait_for_copies};
use crate::support::{Cluster, Nsqd, Trouble, eventually, is_reference};

const FLAGS: [&str; 2] = ["-replicas=2", "-takeover-after=1s"];

fn bodies() -> BTreeSet<String> {
    (0..50).map(|number| format!("message {number:02}")).collect()
}

/// Two nodes that both have [`bodies`] for the channels `c` and `d`, and are killed.
fn killed_pair() -> Cluster {
    let mut cluster = Cluster::with(2, &FLAGS);
    let writer = &cluster.nodes[0];
    wait_for_copies(writer, "first");
    for channel in ["c", "d"] {
        writer.create_channel("t", channel);
    }
    writer.post_ok("/mpub?topic=t", Vec::from_iter(bodies()).join("\n").as_bytes());
    cluster.wait_until_agreed(Duration::from_secs(10));
    eventually(Duration::from_secs(10), "both nodes have the messages", || {
        let chapters = cluster.nodes[1].get("/replicas?topic=t").json();
        chapters["chapters"][0]["messages"] == 50
    });
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster
}

/// A file of the only chapter of topic `t`.
fn file(node: &Nsqd, name: &str) -> PathBuf {
    let mut chapters = node.data_path().join("chapters/t.topic").read_dir().expect("a folder");
    chapters.next().expect("a chapter").expect("an entry").path().join(name)
}

#[test]
fn all_channels_get_the_messages_of_a_chapter_whose_states_are_empty_or_gone() {
    if is_reference() {
        return;
    }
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

#[test]
fn a_wrong_bit_in_the_last_replica_costs_one_message() {
    if is_reference() {
        return;
    }
    let mut cluster = killed_pair();
    let keeper = &mut cluster.nodes[1];
    let segment = file(keeper, "00000000000000000000.seg");
    let mut bytes = std::fs::read(&segment).expect("a file");
    let at = bytes.windows(10).position(|body| body == b"message 07").expect("a body");
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).expect("a file");
    keeper.launch();
    let mut others = bodies();
    others.remove("message 07");
    assert_eq!(take_all_of_channel("t", "c", &[keeper], others), 0);
}

#[test]
fn no_file_is_replaced_by_one_that_is_not_synced() {
    if is_reference() {
        return;
    }
    let trouble = Trouble::new("WATCHES_RENAMES");
    let mut node = trouble.node_with(&["-replicas=2"]);
    node.create_channel("t", "c");
    let mut consumer = node.consumer("t", "c", 1);
    let files = ["chapter.state", "message-ids", "pauses-and-deletions"];
    eventually(Duration::from_secs(20), "each file was replaced", || {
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
