//! What waits for a device holds up only those who asked for it.

use std::process::Stdio;
use std::time::Duration;

use crate::support::{Nsqd, Trouble, command, eventually, for_a_while, get};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn files_that_hang_hold_up_neither_probes_nor_heartbeats_nor_other_topics() {
    let disk = Trouble::new("HANGS=\"/hangs\"");
    let node = disk.node();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let topics = Vec::from_iter((0..4 * cores).map(|number| format!("hangs{}", number / 2)));
    let mut publishers = Vec::from_iter(topics.iter().map(|topic| {
        let mut client = node.client();
        client.publish(topic, b"x");
        client
    }));
    disk.begin();
    for (client, topic) in publishers.iter_mut().zip(&topics) {
        client.command(&format!("PUB {topic}"), Some(b"x"));
    }
    eventually("the disk is slow", || node.log().contains("the disk is slow"));
    assert!(node.get("/metrics").text().contains("grapevine_disk_slow 1"));
    for path in ["/ping", "/health/ready", "/health/troubles", "/lookup?topic=hangs0"] {
        assert_eq!(node.get(path).status, 200, "{path}");
    }
    node.client().publish("other", b"x");
    assert_eq!(node.consumer("other", "c", 1).take(), "x");

    let mut waits = node.client();
    waits.command("IDENTIFY", Some(br#"{"heartbeat_interval":1000}"#));
    waits.expect_ok();
    waits.command("PUB hangs0", Some(b"x"));
    for _ in 0..3 {
        assert_eq!(waits.bytes(19)[8..], *b"_heartbeat_");
    }
    disk.end();
    for client in publishers.iter_mut() {
        client.expect_ok();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn the_first_scrape_has_the_series_of_a_topic_whose_files_hang() {
    let disk = Trouble::new("HANGS=\".seg\"");
    let node = disk.node();
    node.create_channel("t", "c");
    let mut publisher = node.client();
    publisher.publish("t", b"x");
    disk.begin();
    publisher.command("PUB t", Some(b"x"));
    eventually("the disk is slow", || node.log().contains("the disk is slow"));
    let metrics = node.get("/metrics").text();
    for series in ["topic_messages_total{topic=\"t\"}", "channel_depth_messages{topic=\"t\""] {
        assert!(metrics.contains(&format!("grapevine_{series}")), "{series} in {metrics}");
    }
    disk.end();
    publisher.expect_ok();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_publisher_gets_heartbeats_when_a_fast_device_stops_syncing() {
    let disk = Trouble::new("SYNCS_HANG");
    let node = disk.node_with(&["-durability=fsync"]);
    let mut publisher = node.client();
    for _ in 0..50 {
        publisher.publish("t", b"x");
    }
    publisher.command("IDENTIFY", Some(br#"{"heartbeat_interval":1000}"#));
    publisher.expect_ok();
    disk.begin();
    publisher.command("PUB t", Some(b"x"));
    for _ in 0..2 {
        assert_eq!(publisher.bytes(19)[8..], *b"_heartbeat_");
    }
    disk.end();
    publisher.expect_ok();
}

#[test]
fn a_log_that_is_not_read_holds_up_no_client() {
    let node = Nsqd::prepare(&[]);
    let mut child = node.command().stderr(Stdio::piped()).spawn().expect("the program starts");
    eventually("it runs", || get(&node.http(), "/ping").is_ok());
    // Each request is a line, and a pipe takes 64 KiB.
    let path = format!("/info?{}", "x".repeat(200));
    for _ in 0..500 {
        assert_eq!(node.get(&path).status, 200);
    }
    node.client().publish("t", b"x");
    child.kill().and_then(|()| child.wait()).expect("it ends");
}

/// Lets the files of one topic hang at the node that is published to, or at its replica. Another
/// topic must go on, with both replicas.
fn assert_other_topic_goes_on(hangs_at_writer: bool, durability: &str) {
    let disk = Trouble::new("HANGS=\"/hangs\"");
    let flags = |id| ["-replicas=2", "-min-replicas=2", "-takeover-after=10m", durability, id];
    let sick = disk.node_with(&flags("-node-id=1"));
    let mut other = Nsqd::prepare(&flags("-node-id=2"));
    other.set_seeds(vec![sick.gossip()]);
    other.launch();
    let writer = if hangs_at_writer { &sick } else { &other };
    for topic in ["hangs", "healthy"] {
        crate::replication::replicas::wait_for_replicas(writer, topic);
    }
    // The node must be reading or writing records of the topic when its files begin to hang.
    let mut busy = Vec::from_iter((0..4).map(|_| writer.client()));
    let mut healthy = writer.client();
    for round in 0..200 {
        if round == 20 {
            disk.begin();
        }
        for client in &mut busy {
            // A refusal closes the connection.
            let _ = client.try_send(&command("PUB hangs", Some(b"x")));
        }
        healthy.publish("healthy", b"x");
    }

    disk.end();
    eventually("the topic goes on", || writer.post("/pub?topic=hangs", b"x").status == 200);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_write_that_hangs_at_the_primary_holds_up_no_other_topic() {
    assert_other_topic_goes_on(true, "-durability=os");
    assert_other_topic_goes_on(true, "-durability=fsync");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_write_that_hangs_at_a_replica_holds_up_no_other_topic() {
    assert_other_topic_goes_on(false, "-durability=os");
    assert_other_topic_goes_on(false, "-durability=fsync");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_topic_leaves_a_replica_whose_write_hangs_for_a_third_node() {
    let flags = ["-replicas=2", "-min-replicas=2", "-takeover-after=10m"];
    let disk = Trouble::new("HANGS=\"/hangs\"");
    let sick = disk.node_with(&flags);
    let join = || {
        let mut node = Nsqd::prepare(&flags);
        node.set_seeds(vec![sick.gossip()]);
        node.launch();
        node
    };
    let writer = join();
    crate::replication::replicas::wait_for_replicas(&writer, "hangs");
    let third = join();
    crate::replication::replicas::wait_for_replicas(&third, "other");
    disk.begin();
    // A busy machine may refuse the first one, whose chapter the third node must copy.
    eventually("the topic goes on", || writer.post("/pub?topic=hangs", b"x").status == 200);
    let mut publisher = writer.client();
    for _ in 0..20 {
        publisher.publish("hangs", b"x");
    }
    disk.end();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_topic_that_hangs_after_its_backlog_was_handed_over_holds_up_no_other() {
    let flags = ["-replicas=2", "-min-replicas=2", "-takeover-after=10m"];
    let disk = Trouble::new("HANGS=\"/hangs\"");
    let mut node = disk.node_with(&flags);
    let mut other = Nsqd::prepare(&flags);
    other.set_seeds(vec![node.gossip()]);
    other.launch();
    node.create_channel("hangs", "c");
    let takes = |node: &Nsqd, topic| node.post(&format!("/pub?topic={topic}"), b"x").status == 200;
    eventually("there is a backlog", || takes(&node, "hangs"));
    node.restart();
    eventually("both topics have replicas", || takes(&node, "hangs") && takes(&node, "healthy"));
    let (mut waits, mut healthy) = (node.client(), node.client());
    disk.begin();
    waits.command("PUB hangs", Some(b"x"));
    // The node looks for chapters to take back once a second, and may replace four drivers.
    for_a_while(Duration::from_secs(3), "the other topic goes on", || {
        healthy.publish("healthy", b"x");
        true
    });
    disk.end();
    waits.expect_ok();
}
