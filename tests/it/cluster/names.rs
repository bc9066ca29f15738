//! The names of topics and channels belong to the cluster, until they are deleted.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Cluster, Nsqd, assert_says, eventually, for_a_while, set_policy};

/// The channels of `orders` in a node's `/lookup`; null if it does not know the topic.
fn channels(node: &Nsqd) -> Value {
    node.get("/lookup?topic=orders").json()["channels"].clone()
}

#[track_caller]
fn wait_for_channels(nodes: &[Nsqd], want: &Value) {
    eventually("the channels", || nodes.iter().all(|node| channels(node) == *want));
}

/// A cluster whose last node had `orders` with two channels, and was stopped. That node is
/// returned too, because it keeps its ports from other tests while the cluster remembers them.
fn without_the_node_of_orders(count: usize) -> (Cluster, Nsqd) {
    let mut cluster = Cluster::of(count);
    let mut last = cluster.nodes.pop().expect("a node");
    last.create_channel("orders", "audit");
    last.create_channel("orders", "billing");
    last.terminate();
    cluster.wait_until_known(&Vec::from_iter(0..count - 1));
    (cluster, last)
}

#[test]
fn all_channels_get_messages_after_the_only_node_of_their_topic_is_stopped() {
    let (mut cluster, _stopped) = without_the_node_of_orders(2);
    let node = &mut cluster.nodes[0];
    node.terminate();
    node.launch();
    node.post_ok("/pub?topic=orders", b"order");
    for channel in ["audit", "billing"] {
        node.wait_for_stat("orders", channel, "depth", 1);
    }
}

#[test]
fn a_name_without_a_node_can_be_deleted_and_does_not_come_back() {
    let (mut cluster, _stopped) = without_the_node_of_orders(3);
    cluster.nodes[1].terminate();
    assert_says(&cluster.nodes[0], "delete orders audit", 0, "only its name was left");
    cluster.nodes[1].launch();
    cluster.wait_until_known(&[0, 1]);
    wait_for_channels(&cluster.nodes, &json!(["billing"]));

    cluster.nodes[1].post_ok("/topic/create?topic=orders", b"");
    cluster.wait_for_lookup("orders", &[0, 1], &[1]);
    assert_says(&cluster.nodes[0], "delete orders", 0, "deleted");
    wait_for_channels(&cluster.nodes, &Value::Null);
    for_a_while(Duration::from_secs(3), "the topic stays away", || {
        cluster.nodes.iter().all(|node| channels(node).is_null())
    });
}

#[test]
fn the_command_delete_also_deletes_a_name_from_the_lookup_api() {
    let node = Nsqd::start(&[]);
    let path = "/channel/create?topic=orders&channel=audit";
    crate::support::post(&node.lookup_http(), path, b"").expect("an answer");
    node.post_ok("/topic/create?topic=orders", b"");
    assert_says(&node, "delete orders audit", 0, "deleted");
    assert_eq!(channels(&node), json!([]));
    assert_eq!(node.post("/topic/delete?topic=orders&name=yes", b"").status, 400);
    assert_eq!(node.post("/topic/delete?topic=other&name=true", b"").status, 404);
}

#[test]
fn dead_letters_of_a_node_that_is_stopped_can_be_returned_at_another() {
    let mut cluster = Cluster::with(2, &["-replicas=2"]);
    set_policy(&cluster.nodes[1], "channel = '*'\nmax_attempts = 1");
    let first = &cluster.nodes[1];
    first.create_channel("orders", "billing");
    first.post_ok("/pub?topic=orders", b"order");
    let mut consumer = first.consumer("orders", "billing", 1);
    let (id, ..) = consumer.message();
    consumer.command(&format!("REQ {id} 0"), None);
    let has_letter =
        |node: &Nsqd| node.get("/dead?topic=orders&channel=billing").json()["count"] == 1;
    eventually("a dead letter", || has_letter(first));
    drop(consumer);
    cluster.nodes[1].terminate();
    let second = &cluster.nodes[0];
    eventually("the other node has the letter", || has_letter(second));
    second.post_ok("/dead/return?topic=orders&channel=billing", b"");
    assert_eq!(second.consumer("orders", "billing", 1).take(), "order");
}
