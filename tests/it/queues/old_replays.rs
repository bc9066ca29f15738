//! A replay applies once, and only to the messages that it was meant for.

use crate::support::{Nsqd, eventually, policy, set_policy};

fn seek_oldest(node: &Nsqd) {
    assert_eq!(node.post("/channel/seek?topic=t&channel=c&to=oldest", b"").status, 200);
}

#[test]
fn a_restart_does_not_bring_back_a_channel_that_was_replayed_and_deleted() {
    let mut node = Nsqd::start(&[]);
    set_policy(&node, "retention = '1d'");
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"early");
    seek_oldest(&node);
    node.post_ok("/channel/delete?topic=t&channel=c", b"");
    node.post_ok("/mpub?topic=t", b"1\n2");

    node.restart();
    let topic = || node.get("/stats?format=json&topic=t").json()["topics"][0].clone();
    eventually("the messages wait in the topic", || topic()["depth"] == 2);
    node.create_channel("t", "next");
    node.wait_for_stat("t", "next", "depth", 2);
    assert_eq!(topic()["channels"].as_array().map(Vec::len), Some(1));
}

#[test]
fn a_retention_that_is_added_later_does_not_run_a_seek_again() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policy.toml");
    std::fs::write(&file, "").unwrap();
    let mut node = Nsqd::start(&["-safety=machine", &format!("-policy-file={}", file.display())]);
    node.create_channel("t", "c");
    seek_oldest(&node);
    // This message keeps the chapter.
    node.post_ok("/pub?topic=t&defer=3000000", b"reminder");
    node.post_ok("/pub?topic=t", b"finished");
    let mut consumer = node.consumer("t", "c", 1);
    assert_eq!(consumer.take(), "finished");
    node.wait_for_stat("t", "c", "in_flight_count", 0);

    assert!(node.terminate().success());
    std::fs::write(&file, policy("retention = '1d'")).unwrap();
    node.launch();
    node.wait_for_stat("t", "c", "deferred_count", 1);
    node.post_ok("/pub?topic=t", b"new");
    assert_eq!(node.consumer("t", "c", 1).take(), "new");
}
