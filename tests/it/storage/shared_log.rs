//! The shared log in a real node: after a crash, in `grapevine check`, and on a disk with trouble.

use std::fs;
use std::path::PathBuf;

use super::small_files::check;
use crate::support::{Nsqd, Trouble, command, eventually};

const FSYNC: [&str; 1] = ["-durability=fsync"];

fn has_shared_log(node: &Nsqd) -> bool {
    ["shared-log.0", "shared-log.1"].iter().any(|name| node.data_path().join(name).exists())
}

fn segment_of(node: &Nsqd) -> PathBuf {
    node.data_path().join("topics/t.topic/00000000000000000000.seg")
}

/// A node that has lost its power, so that only the shared log has the last two of three messages.
fn after_power_failure() -> Nsqd {
    let mut node = Nsqd::start(&FSYNC);
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"a");
    let synced = fs::read(segment_of(&node)).expect("the segment");
    node.post_ok("/pub?topic=t", b"b");
    node.post_ok("/pub?topic=t", b"c");
    node.kill();
    fs::write(segment_of(&node), synced).expect("the segment");
    node
}

#[test]
fn a_start_gets_acknowledged_messages_from_the_shared_log_and_a_clean_stop_removes_it() {
    let mut node = after_power_failure();
    node.launch();
    let mut consumer = node.consumer("t", "c", 3);
    assert_eq!([consumer.take(), consumer.take(), consumer.take()], ["a", "b", "c"]);

    node.post_ok("/pub?topic=t", b"d");
    node.post_ok("/pub?topic=t", b"e");
    assert!(has_shared_log(&node));
    assert!(node.terminate().success());
    assert!(!has_shared_log(&node));
}

#[test]
fn a_check_sees_the_messages_in_the_shared_log_and_only_a_repair_writes_them() {
    let node = after_power_failure();
    let segment = fs::read(segment_of(&node)).expect("the segment");
    for (flags, is_written) in [(&[][..], false), (&["-repair"], true), (&[], true)] {
        let (code, output) = check(&node, flags);
        assert!(code == Some(0) && output.contains("has 3 messages"), "{output}");
        assert_eq!(fs::read(segment_of(&node)).expect("the segment") != segment, is_written);
        assert_eq!(has_shared_log(&node), !is_written);
    }
}

#[test]
fn a_shared_log_that_was_removed_is_reported_by_the_check_the_start_and_the_troubles() {
    let mut node = after_power_failure();
    fs::remove_file(node.data_path().join("shared-log.0")).expect("the shared log");
    let said = "the file shared-log.0 is missing";
    let (code, output) = check(&node, &[]);
    assert!(code == Some(1) && output.contains(said), "{output}");

    node.launch();
    assert!(node.log().contains(said), "{}", node.log());
    eventually("the trouble", || node.get("/health/troubles").text().contains(said));
}

#[test]
fn a_clean_stop_leaves_no_zeros_that_the_next_start_would_read() {
    let mut node = Nsqd::start(&["-safety=power"]);
    node.create_channel("t", "c");
    let mut publisher = node.client();
    for _ in 0..50 {
        publisher.publish("t", b"x");
    }
    assert!(node.terminate().success());
    let mut chapters = node.data_path().join("chapters/t.topic").read_dir().expect("its folder");
    let chapter = chapters.next().expect("a chapter").expect("its name").path();
    let segment = chapter.join("00000000000000000000.seg").metadata().expect("the segment");
    assert!(segment.len() < 10_000, "{}", segment.len());
}

#[test]
fn a_backup_is_whole_without_the_shared_log() {
    let node = Nsqd::start(&FSYNC);
    node.create_channel("t", "c");
    for body in ["a", "b", "c"] {
        node.post_ok("/pub?topic=t", body.as_bytes());
    }
    assert_eq!(node.post("/backup", b"").json()["messages"], 3);
    let backup = node.data_path().join("backup");
    assert!(has_shared_log(&node) && !backup.join("shared-log.0").exists());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_write_of_the_shared_log_that_hangs_holds_up_only_its_own_topic() {
    let disk = Trouble::new("HANGS=\"shared-log\"");
    let node = disk.node_with(&FSYNC);
    let mut publishers = ["a", "b"].map(|topic| (topic, node.client()));
    for (topic, publisher) in &mut publishers {
        publisher.publish(topic, b"x");
    }
    disk.begin();
    publishers[0].1.send(&command("PUB a", Some(b"y")));
    eventually("its write has begun", || has_shared_log(&node));
    publishers[1].1.publish("b", b"y");
    disk.end();
    publishers[0].1.expect_ok();
}
