//! Machines that come and go: groups that merge, and stops that move their messages.

use std::time::Duration;

use rustix::process::Signal;

use crate::support::{Cluster, Nsqd, assert_says, command, eventually, for_a_while, set_policy};

const IDS: [&str; 2] = ["00000000000000aa", "00000000000000bb"];

/// Two nodes of different clusters with the same name. Each has a message in `t/c`.
fn two_clusters() -> [Nsqd; 2] {
    IDS.map(|id| {
        let mut node = Nsqd::prepare(&[]);
        std::fs::write(node.data_path().join("cluster.id"), id).expect("a file");
        node.launch();
        node.create_channel("t", "c");
        node.post_ok("/pub?topic=t", id.as_bytes());
        node
    })
}

#[test]
fn an_address_merges_no_clusters_and_both_sides_report_that() {
    let [there, mut comes] = two_clusters();
    comes.set_seeds(vec![there.gossip()]);
    comes.restart();
    for node in [&there, &comes] {
        eventually("the log has both ids", || {
            let log = node.log();
            let told = log.lines().find(|line| line.contains("which stay apart"));
            told.is_some_and(|line| IDS.iter().all(|id| line.contains(id)))
        });
        assert_eq!(node.get("/nodes").json()["producers"].as_array().map(Vec::len), Some(1));
        assert_says(node, "status", 1, "another cluster of the same name");
    }
}

#[test]
fn a_merge_keeps_both_policies_and_no_deletion_reaches_the_other_side() {
    let mut nodes = two_clusters();
    nodes[0].post_ok("/cluster/delete?topic=t", b"");
    set_policy(&nodes[0], "max_messages = 11");
    set_policy(&nodes[1], "channel = 'c'\nmax_attempts = 22");
    // Clocks cannot tell a deletion just before the merge from one just after it.
    for_a_while(Duration::from_secs(3), "the other side keeps its message", || {
        nodes[1].channel_stats("t", "c")["depth"] == 1
    });
    // The name needs no address, because the other seed leads to the node.
    let name = "fleet.invalid:4162".to_owned();
    for (index, other) in [(0, 1), (1, 0)] {
        let seeds = vec![name.clone(), nodes[other].gossip()];
        nodes[index].set_seeds(seeds);
        nodes[index].restart();
    }

    for node in &nodes {
        eventually("the node has the id and the policies of both", || {
            let policies = node.get("/config/policy").text();
            node.get("/members").json()["cluster"] == IDS[0]
                && policies.contains("max_messages = 11")
                && policies.contains("max_attempts = 22")
        });
    }
    for_a_while(Duration::from_secs(2), "the message stays", || {
        nodes[1].channel_stats("t", "c")["depth"] == 1
    });
}

#[test]
fn a_stop_waits_for_a_node_that_starts_later() {
    let mut later = Nsqd::prepare(&[]);
    let mut node = Nsqd::prepare(&["-drain-on-stop=1h"]);
    node.set_seeds(vec![later.gossip()]);
    node.launch();
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"a\nb\nc");
    node.signal(Signal::TERM);
    for_a_while(Duration::from_secs(3), "the node waits", || node.is_running());

    later.launch();
    eventually("the node exits", || !node.is_running());
    assert_eq!(node.wait().code(), Some(0), "{}", node.log());
    later.wait_for_stat("t", "c", "depth", 3);
}

#[test]
fn a_node_that_waits_for_a_running_job_at_its_stop_takes_no_message_that_it_would_not_deliver() {
    let mut cluster = Cluster::of(2);
    let node = &mut cluster.nodes[0];
    let mut consumer = node.consumer("t", "c", 10);
    let mut publisher = node.client();
    publisher.publish("t", b"runs");
    consumer.message();

    node.signal(Signal::TERM);
    eventually("the ports are closed", || std::net::TcpStream::connect(node.tcp()).is_err());
    // The node may have closed the connection already.
    _ = publisher.try_send(&command("PUB t", Some(b"late")));
    node.wait();
    node.launch();
    assert_eq!(node.channel_stats("t", "c")["depth"], 1);
}

#[test]
fn a_drain_leaves_no_stream_between_the_nodes_that_stay() {
    let mut cluster = Cluster::with(7, &["-drain-on-stop=1h"]);
    cluster.nodes[6].create_channel("t", "c");
    cluster.nodes[6].post_ok("/pub?topic=t", b"moves");
    assert_eq!(cluster.nodes[6].terminate().code(), Some(0));

    let (staying, _) = cluster.nodes.split_at(6);
    let streams = || -> usize {
        staying.iter().map(|it| it.log().matches("replication stream open").count()).sum()
    };
    assert!(streams() > 0);
    for_a_while(Duration::from_secs(3), "only four partners had a stream", || streams() <= 4);
}
