//! A draining node hands its unreplicated messages to other nodes, so it needs no consumers.

use serde_json::Value;

use crate::support::{Cluster, Nsqd, eventually, set_policy};

fn wait_until_empty(node: &Nsqd) {
    eventually("the node is empty", || node.get("/drain").json()["unfinished"] == 0);
}

fn topic_stats(node: &Nsqd, topic: &str) -> Value {
    node.get(&format!("/stats?format=json&topic={topic}")).json()["topics"][0].clone()
}

/// Waits until a channel that the node may not have yet has `depth` waiting messages.
fn wait_for_depth(node: &Nsqd, channel: &str, depth: u64) {
    eventually("the messages have arrived", || {
        let channels = topic_stats(node, "t")["channels"].as_array().cloned().unwrap_or_default();
        channels.iter().any(|it| it["channel_name"] == channel && it["depth"] == depth)
    });
}

#[test]
fn a_node_without_consumers_leaves_and_each_channel_keeps_what_it_had_not_finished() {
    let mut cluster = Cluster::of(2);
    let [leaves, stays] = &mut cluster.nodes[..] else { panic!("two nodes") };
    leaves.create_channel("t", "a");
    leaves.create_channel("t", "b");
    leaves.post_ok("/mpub?topic=t", b"finished\nrequeued\nunread");
    leaves.post_ok("/pub?topic=t&defer=600000", b"deferred");
    leaves.post_ok("/pub?topic=channelless", b"backlog");
    let mut consumer = leaves.consumer("t", "a", 2);
    let (finished, ..) = consumer.message();
    let (requeued, ..) = consumer.message();
    consumer.command("RDY 0", None);
    consumer.command(&format!("FIN {finished}"), None);
    consumer.command(&format!("REQ {requeued} 0"), None);
    leaves.wait_for_stat("t", "a", "in_flight_count", 0);
    drop(consumer);

    leaves.post_ok("/drain?exit_when_empty=true", b"");
    eventually("the node exits", || !leaves.is_running());
    assert_eq!(leaves.wait().code(), Some(0), "{}", leaves.log());

    for (channel, depth) in [("a", 2), ("b", 3)] {
        wait_for_depth(stays, channel, depth);
        stays.wait_for_stat("t", channel, "deferred_count", 1);
    }
    let mut consumer = stays.consumer("t", "a", 2);
    let mut got = [consumer.message(), consumer.message()];
    got.sort();
    assert_eq!(got[0], (requeued, 2, "requeued".to_owned()), "its id and its attempts go along");
    assert_eq!(got[1].2, "unread");
    eventually("the backlog waits", || topic_stats(stays, "channelless")["depth"] == 1);
    assert_eq!(stays.consumer("channelless", "first", 1).take(), "backlog");
}

#[test]
fn an_ordered_topic_moves_after_its_consumer_has_answered_and_keeps_its_order() {
    let cluster = Cluster::of(2);
    let [leaves, stays] = &cluster.nodes[..] else { panic!("two nodes") };
    set_policy(leaves, "channel = 'c'\nin_order = true");
    leaves.create_channel("t", "c");
    leaves.post_ok("/mpub?topic=t", b"1\n2\n3\n4");
    let mut consumer = leaves.consumer("t", "c", 1);
    let (held, ..) = consumer.message();
    consumer.command("RDY 0", None);
    leaves.post_ok("/drain", b"");
    eventually("a stream is open", || leaves.log().contains("replication stream open"));
    assert_eq!(leaves.get("/drain").json()["unfinished"], 4);
    consumer.command(&format!("REQ {held} 0"), None);
    wait_until_empty(leaves);
    let mut consumer = stays.consumer("t", "c", 10);
    assert_eq!([(); 4].map(|()| consumer.take()), ["1", "2", "3", "4"]);
}

#[test]
fn a_consumer_that_never_answers_does_not_keep_a_node_from_leaving() {
    let cluster = Cluster::with(2, &["-msg-timeout=3s"]);
    let [leaves, stays] = &cluster.nodes[..] else { panic!("two nodes") };
    leaves.create_channel("t", "c");
    leaves.post_ok("/mpub?topic=t", b"held\nunread");
    let mut consumer = leaves.consumer("t", "c", 1);
    consumer.message();
    leaves.post_ok("/drain", b"");
    wait_until_empty(leaves);
    wait_for_depth(stays, "c", 2);
}

#[test]
fn a_stop_with_a_drain_hands_over_and_the_next_start_delivers_nothing_again() {
    let mut cluster = Cluster::with(2, &["-drain-on-stop=1h"]);
    let [leaves, stays] = &mut cluster.nodes[..] else { panic!("two nodes") };
    leaves.create_channel("t", "c");
    leaves.post_ok("/mpub?topic=t", b"1\n2");
    leaves.signal(rustix::process::Signal::TERM);
    eventually("the node exits", || !leaves.is_running());
    assert_eq!(leaves.wait().code(), Some(0), "{}", leaves.log());
    wait_for_depth(stays, "c", 2);

    leaves.launch();
    eventually("its copy is dropped", || {
        leaves.get("/replicas").json()["chapters"].as_array().is_some_and(Vec::is_empty)
    });
    assert_eq!(leaves.channel_stats("t", "c")["depth"], 0);
    assert_eq!(stays.channel_stats("t", "c")["depth"], 2);
}

#[test]
fn a_paused_channel_is_paused_at_the_node_that_gets_its_messages() {
    let cluster = Cluster::of(2);
    let [leaves, stays] = &cluster.nodes[..] else { panic!("two nodes") };
    leaves.create_channel("t", "c");
    leaves.post_ok("/channel/pause?topic=t&channel=c", b"");
    leaves.post_ok("/pub?topic=t", b"waits");
    leaves.post_ok("/drain", b"");
    wait_for_depth(stays, "c", 1);
    assert_eq!(stays.channel_stats("t", "c")["paused"], true);
}

#[test]
fn a_node_takes_no_backlog_beyond_the_limit_of_its_disk() {
    let leaves = Nsqd::start(&[]);
    let seed = format!("-gossip-seed-address={}", leaves.gossip());
    let cluster = Cluster { nodes: vec![leaves, Nsqd::start(&["-max-disk-bytes=1000000", &seed])] };
    cluster.wait_until_known(&[0, 1]);
    let [leaves, small] = &cluster.nodes[..] else { panic!("two nodes") };
    leaves.create_channel("t", "c");
    for _ in 0..30 {
        leaves.post_ok("/pub?topic=t", &[b'x'; 100_000]);
    }
    leaves.post_ok("/drain", b"");
    eventually("the small node has got some", || {
        small.get("/replicas").json()["chapters"][0]["messages"].as_u64() > Some(0)
    });
    let large = Nsqd::start(&[&seed]);
    wait_for_depth(&large, "c", 30);
    assert_eq!(small.get("/health/ready").status, 200);
    small.post_ok("/pub?topic=other", b"fits");
}

#[test]
fn dead_letters_move_with_their_origin() {
    let cluster = Cluster::of(2);
    let [leaves, stays] = &cluster.nodes[..] else { panic!("two nodes") };
    set_policy(leaves, "channel = 'c'\nmax_attempts = 1");
    leaves.create_channel("t", "c");
    leaves.post_ok("/pub?topic=t", b"poison");
    let mut consumer = leaves.consumer("t", "c", 1);
    let (id, ..) = consumer.message();
    consumer.command(&format!("REQ {id} 0"), None);
    let letter = |node: &Nsqd| node.get("/dead?topic=t&channel=c").json()["letters"][0].clone();
    eventually("it is a dead letter", || letter(leaves)["body"] == "poison");
    let before = letter(leaves);
    leaves.post_ok("/drain", b"");
    wait_until_empty(leaves);
    eventually("the letter has arrived", || letter(stays) == before);
}
