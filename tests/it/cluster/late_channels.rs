//! A channel of the whole cluster comes to each node of its topic. One of a single node does not.

use crate::support::{Cluster, GATEWAY_PORTS, Nsqd, RawClient, eventually, gateway_address};

pub(super) fn channels(node: &Nsqd) -> Vec<String> {
    let stats = node.get("/stats?format=json&topic=t").json();
    let all = stats["topics"][0]["channels"].as_array().cloned().unwrap_or_default();
    all.iter().map(|it| it["channel_name"].as_str().expect("a name").to_owned()).collect()
}

/// Makes a channel in each way, and leaves no consumer at a gateway behind.
fn make_channels(node: &Nsqd) {
    node.create_channel("t", "local");
    let mut consumer = RawClient::v2(&gateway_address(node, "TCP"));
    consumer.command("SUB t subscribed", None);
    consumer.expect_ok();
    drop(consumer);
    node.wait_for_stat("t", "subscribed", "client_count", 0);
    assert_eq!(node.post("/message/take?topic=t&channel=taken", b"").status, 200);
    node.post_ok("/cluster/create?topic=t&channel=created", b"");
}

#[test]
fn a_node_that_was_down_gets_the_channels_of_the_cluster_and_each_gets_its_backlog() {
    let mut cluster = Cluster::with(2, &GATEWAY_PORTS);
    cluster.nodes[1].post_ok("/pub?topic=t", b"1");
    cluster.wait_until_agreed();
    assert!(cluster.nodes[1].terminate().success());
    cluster.wait_for_lookup("t", &[0], &[]);
    make_channels(&cluster.nodes[0]);

    cluster.nodes[1].launch();
    let late = &cluster.nodes[1];
    eventually("it has caught up", || channels(late) == ["created", "subscribed", "taken"]);
    for channel in channels(late) {
        late.wait_for_stat("t", &channel, "depth", 1);
    }
}

#[test]
fn a_node_gets_a_channel_that_was_made_long_before_it_joined() {
    let mut first = Nsqd::start(&[]);
    first.create_channel("t", "nightly");
    assert!(first.terminate().success());
    let creation = "t nightly 1767225600000 00000000000000a1 created\n";
    std::fs::write(first.data_path().join("cluster-changes"), creation).unwrap();

    let mut late = Nsqd::prepare(&["-init-grace=1ms"]);
    late.set_seeds(vec![first.gossip()]);
    late.launch();
    late.create_channel("t", "work");
    first.launch();
    eventually("it has caught up", || channels(&late) == ["nightly", "work"]);
    assert_eq!(channels(&first), ["nightly"]);
}

#[test]
fn a_channel_that_is_deleted_at_one_node_stays_deleted_there() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[1].post_ok("/topic/create?topic=t", b"");
    cluster.nodes[0].post_ok("/cluster/create?topic=t&channel=a", b"");
    eventually("both have it", || channels(&cluster.nodes[1]) == ["a"]);
    cluster.wait_until_agreed();

    cluster.nodes[1].post_ok("/channel/delete?topic=t&channel=a", b"");
    cluster.nodes[1].restart();
    cluster.nodes[0].post_ok("/cluster/create?topic=t&channel=b", b"");
    eventually("only the new one comes", || channels(&cluster.nodes[1]) == ["b"]);
    assert_eq!(channels(&cluster.nodes[0]), ["a", "b"]);
}

#[test]
fn a_channel_whose_name_is_deleted_at_a_lookup_port_comes_to_no_new_node() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[1].post_ok("/cluster/create?topic=t&channel=old", b"");
    cluster.wait_until_agreed();
    assert!(cluster.nodes[1].terminate().success());
    cluster.wait_for_lookup("t", &[0], &[]);

    let node = &cluster.nodes[0];
    let deleted =
        crate::support::post(&node.lookup_http(), "/channel/delete?topic=t&channel=old", b"");
    assert_eq!(deleted.unwrap().status, 200);
    eventually("the name is gone", || !node.get("/channels?topic=t").text().contains("old"));
    node.create_channel("t", "new");
    assert_eq!(channels(node), ["new"]);
}
