//! What a stop waits for, and for how long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::replication::replicas::{take_all_of_channel, wait_for_replicas};
use crate::support::{Cluster, Nsqd, Port, eventually};

fn has_replica(node: &Nsqd) -> bool {
    node.data_path().join("chapters/t.topic").exists()
}

/// Publishes 4 MB at the first node, until another one has it too. Returns the bodies.
fn publish_backlog(cluster: &Cluster) -> BTreeSet<String> {
    let writer = &cluster.nodes[0];
    wait_for_replicas(writer, "first");
    writer.create_channel("t", "c");
    let bodies = Vec::from_iter((0..40).map(|number| format!("{number}{}", "x".repeat(100_000))));
    writer.post_ok("/mpub?topic=t", bodies.join("\n").as_bytes());
    eventually("a replica", || cluster.nodes[1..].iter().any(has_replica));
    bodies.into_iter().collect()
}

#[test]
fn partners_that_stop_together_leave_their_backlog_to_the_node_that_stays() {
    // At this rate an ordinary repair would take longer than a test waits.
    let flags = ["-replicas=2", "-drain-on-stop=1h", "-repair-rate=10000", "-takeover-after=1s"];
    let mut cluster = Cluster::with(3, &flags);
    let bodies = publish_backlog(&cluster);
    let (partner, staying) = if has_replica(&cluster.nodes[1]) { (1, 2) } else { (2, 1) };
    for index in [0, partner] {
        cluster.nodes[index].signal(Signal::TERM);
    }
    for index in [0, partner] {
        let node = &mut cluster.nodes[index];
        eventually("the node has ended", || !node.is_running());
        assert!(!node.log().contains("could not be handed over"), "{}", node.log());
    }
    take_all_of_channel("t", "c", &[&cluster.nodes[staying]], bodies);
}

#[test]
fn the_last_node_does_not_wait_and_logs_how_many_messages_it_keeps() {
    let mut node = Nsqd::start(&["-replicas=2", "-drain-on-stop=10m"]);
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"a\nb\nc");
    assert_eq!(node.terminate().code(), Some(3));
    let log = node.log();
    let line = log.lines().find(|line| line.contains("could not be handed over"));
    assert!(line.is_some_and(|line| line.contains("messages=3")), "{log}");
}

#[test]
fn the_drain_and_the_gateway_share_one_deadline() {
    const DRAIN: Duration = Duration::from_secs(10);
    let port = Port::reserve();
    let gateway = format!("-gateway-tcp-address=127.0.0.1:{port}");
    let mut node = Nsqd::start(&["-drain-on-stop=10s", &gateway]);
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"never answered");
    let mut consumer = crate::support::RawClient::v2(&format!("127.0.0.1:{port}"));
    consumer.command("SUB t c", None);
    consumer.expect_ok();
    consumer.command("RDY 1", None);
    consumer.message();
    let began = Instant::now();
    node.signal(Signal::TERM);
    // The sync that follows the waits has no deadline.
    eventually("the waits have ended", || node.log().contains("everything is written"));
    let took = began.elapsed();
    assert!((DRAIN..2 * DRAIN).contains(&took), "{took:?}");
    assert_eq!(node.wait().code(), Some(3));
}
