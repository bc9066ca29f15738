//! Replication covers the messages that are there, and does not take them from their consumers.

use std::collections::BTreeSet;

use crate::replication::replicas::{take_all_of_channel, wait_for_replicas};
use crate::support::{Cluster, Nsqd, assert_says, eventually, set_policy, tool};

fn publish(node: &Nsqd) -> BTreeSet<String> {
    node.create_channel("t", "c");
    let bodies = Vec::from_iter((0..100).map(|number| number.to_string()));
    node.post_ok("/mpub?topic=t", bodies.join("\n").as_bytes());
    BTreeSet::from_iter(bodies)
}

#[test]
fn a_backlog_counts_as_missing_its_replicas_until_it_has_them() {
    let mut first = Nsqd::start(&["-takeover-after=1s"]);
    let bodies = publish(&first);
    set_policy(&first, "replicas = 2");
    assert_eq!(first.get("/replicas").json()["copies_missing"], 100);
    assert_says(&first, "status", 1, "100 messages have fewer replicas than configured");

    let seed = format!("-gossip-seed-address={}", first.gossip());
    let second = Nsqd::start(&["-takeover-after=1s", &seed]);
    tool(&first, "status -wait");
    assert_eq!(first.channel_stats("t", "c")["depth"], 100);
    first.kill();
    take_all_of_channel("t", "c", &[&second], bodies);
}

#[test]
fn a_higher_factor_of_a_policy_holds_for_the_chapters_that_are_there() {
    let cluster = Cluster::with(3, &["-replicas=2"]);
    let first = &cluster.nodes[0];
    wait_for_replicas(first, "first");
    publish(first);
    set_policy(first, "replicas = 3");
    tool(first, "status -wait");
    for node in &cluster.nodes {
        assert_eq!(node.get("/replicas?topic=t").json()["chapters"][0]["messages"], 100);
    }
}

#[test]
fn a_topic_that_is_deleted_at_a_replica_alone_still_fails_over() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-takeover-after=1s"]);
    let [primary, replica] = &mut cluster.nodes[..] else { panic!("two nodes") };
    wait_for_replicas(primary, "first");
    let bodies = publish(primary);
    replica.post_ok("/topic/create?topic=t", b"");
    replica.post_ok("/topic/delete?topic=t", b"");
    eventually("the replica learns that the topic was kept", || {
        let settings = std::fs::read_to_string(replica.data_path().join("pauses-and-deletions"));
        settings.is_ok_and(|it| {
            it.lines().any(|line| line.starts_with("t +deletion") && line.ends_with("true"))
        })
    });
    primary.kill();
    take_all_of_channel("t", "c", &[replica], bodies);
}

#[test]
fn a_consumer_that_knows_one_node_gets_its_backlog_after_a_restart() {
    let mut cluster = Cluster::with(3, &["-replicas=2", "-min-replicas=2"]);
    let node = &mut cluster.nodes[0];
    eventually("publishes have replicas", || node.post("/pub?topic=first", b"x").status == 200);
    let bodies = publish(node);
    node.restart();
    take_all_of_channel("t", "c", &[node], bodies);
}
