//! A subscribed channel comes to the nodes that its consumer could not find, with their messages.

use std::time::Duration;

use super::late_channels::channels;
use crate::support::{Cluster, Nsqd, eventually, for_a_while};

/// Each of the messages below fills a file.
const SMALL_FILES: &str = "-max-bytes-per-file=4096";

fn metric(node: &Nsqd, name: &str) -> u64 {
    let page = node.get("/metrics").text();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect("the metric exists").parse().expect("a number")
}

/// Publishes large messages, and finishes each in the channel `archive`.
fn publish_and_archive(node: &Nsqd, count: usize) {
    let mut archive = node.consumer("t", "archive", 1);
    for _ in 0..count {
        node.post_ok("/pub?topic=t", &[b'x'; 5_000]);
        archive.take();
    }
}

/// A node that has the seed `first`, which does not run.
fn node_without_its_seed(first: &Nsqd, flags: &[&str]) -> Nsqd {
    let mut node = Nsqd::prepare(&[&["-init-grace=1ms", SMALL_FILES], flags].concat());
    node.set_seeds(vec![first.gossip()]);
    node.launch();
    node
}

#[test]
fn a_node_that_was_down_gets_the_channel_also_if_its_origin_has_restarted_since() {
    let mut cluster = Cluster::of(2);
    for node in &cluster.nodes {
        node.create_channel("t", "archive");
    }
    assert!(cluster.nodes[1].terminate().success());
    drop(cluster.nodes[0].consumer("t", "billing", 0));
    cluster.nodes[0].restart();

    cluster.nodes[1].launch();
    eventually("it has caught up", || channels(&cluster.nodes[1]) == ["archive", "billing"]);
}

#[test]
fn a_consumer_that_reaches_a_node_late_gets_its_messages_since_the_first_subscription() {
    let cluster = Cluster::with(2, &[SMALL_FILES]);
    let [first, late] = &cluster.nodes[..] else { unreachable!("there are two") };
    for node in [first, late] {
        node.create_channel("t", "archive");
    }
    // A node that lookups have only just begun to list takes each channel by itself.
    for_a_while(Duration::from_secs(4), "both are listed", || channels(late) == ["archive"]);
    let _at_first = first.consumer("t", "billing", 0);
    for_a_while(Duration::from_secs(1), "the consumer hangs", || !channels(late).is_empty());

    publish_and_archive(late, 20);
    let _at_late = late.consumer("t", "billing", 0);
    late.wait_for_stat("t", "billing", "depth", 20);
}

#[test]
fn a_channel_that_was_deleted_at_a_node_does_not_come_back_with_its_restart() {
    let mut cluster = Cluster::of(2);
    for node in &cluster.nodes {
        drop(node.consumer("t", "deleted", 0));
    }
    cluster.wait_until_agreed();
    cluster.nodes[1].post_ok("/channel/delete?topic=t&channel=deleted", b"");

    assert!(cluster.nodes[1].terminate().success());
    drop(cluster.nodes[0].consumer("t", "missed", 0));
    cluster.nodes[1].launch();
    eventually("only the new one comes", || channels(&cluster.nodes[1]) == ["missed"]);
}

#[test]
fn a_node_holds_finished_messages_until_it_has_met_its_cluster_also_over_a_restart() {
    let mut first = Nsqd::start(&[]);
    first.create_channel("t", "metrics");
    assert!(first.terminate().success());

    let mut late = node_without_its_seed(&first, &[]);
    publish_and_archive(&late, 20);
    eventually("it holds the files", || metric(&late, "grapevine_held_bytes") >= 20 * 5_000);
    late.restart();

    first.launch();
    late.wait_for_stat("t", "metrics", "depth", 20);
    let mut consumer = late.consumer("t", "metrics", 20);
    for _ in 0..20 {
        consumer.take();
    }
    let on_disk = r#"grapevine_topic_disk_bytes{topic="t"}"#;
    eventually("the files are gone", || metric(&late, on_disk) < 5_000);
}

#[test]
fn held_messages_make_room_before_a_publish_is_refused() {
    let node = node_without_its_seed(&Nsqd::prepare(&[]), &["-max-disk-bytes=100000"]);
    let ends = r#"grapevine_hold_limits_total{limit="disk_space"}"#;
    // Together these are more than the limit.
    for round in 1..=3 {
        publish_and_archive(&node, 10);
        eventually("the hold has ended", || metric(&node, ends) >= round);
        eventually("the files are gone", || metric(&node, "grapevine_disk_used_bytes") < 30_000);
    }
}
