//! A cut of `grapevine cluster` has the same effects as one that nftables makes.

use std::time::{Duration, Instant};

use super::{Node, in_own_network};
use crate::support::{RawClient, TestCluster, eventually, get, post};

const FLAGS: [&str; 4] = ["-safety=machine", "-gateway", "-takeover-after=1s", "-msg-timeout=15m"];

#[test]
#[ignore = "needs user and network namespaces, with unshare, nsenter, ip and nft"]
fn a_cut_of_the_test_cluster_has_the_effects_of_a_firewall() {
    in_own_network(a_cut_of_the_test_cluster_has_the_effects_of_a_firewall, || {
        with_nftables();
        with_the_proxy();
    });
}

fn with_nftables() {
    let nodes = [1, 2, 3].map(|number| {
        let address = format!("-broadcast-address=10.77.0.{number}");
        Node::start_with(number, &[&FLAGS[..], &[&address]].concat())
    });
    let cut = || {
        nodes[2].run(
            "nft add table ip cut ; \
             add chain ip cut in { type filter hook input priority 0 ; iifname eth0 drop ; } ; \
             add chain ip cut out { type filter hook output priority 0 ; oifname eth0 drop ; }",
        );
    };
    let gateways = [1, 2, 3].map(|number| format!("10.78.{number}.2:4155"));
    let heal = || nodes[2].run("nft delete table ip cut");
    check_effects(&nodes.each_ref().map(Node::http), &gateways, cut, heal);
}

fn with_the_proxy() {
    let cluster = TestCluster::start(&[&["--"], &FLAGS[..]].concat());
    let addresses = |service| [0, 1, 2].map(|node| cluster.address(node, service));
    let cut = || drop(cluster.run("partition n3"));
    check_effects(&addresses("http"), &addresses("gateway_tcp"), cut, || drop(cluster.run("heal")));
}

/// What clients see when `cut` separates the third node from the others.
fn check_effects(http: &[String; 3], gateways: &[String; 3], cut: impl Fn(), heal: impl Fn()) {
    let publish = |node: usize, topic: &str, body: &str| {
        post(&http[node], &format!("/pub?topic={topic}"), body.as_bytes()).expect("answer").status
    };
    let listed = |path: &str| {
        http.each_ref().map(|node| {
            let answer = get(node, path).expect("an answer");
            answer.json()["producers"].as_array().map_or(0, Vec::len)
        })
    };
    let worker = |node: usize, topic: &str| {
        let mut worker = RawClient::v2(&gateways[node]);
        worker.command(&format!("SUB {topic} c"), None);
        worker.expect_ok();
        worker.command("RDY 1", None);
        worker
    };

    eventually("the cluster forms", || listed("/nodes") == [3, 3, 3]);
    for node in 0..3 {
        eventually("a publish", || publish(node, "t", "before") == 200);
    }
    eventually("a publish", || publish(2, "replicated", "of the third") == 200);
    eventually("a publish", || publish(0, "held", "of the first") == 200);
    let mut cut_off = worker(2, "held");
    assert_eq!(cut_off.message().2, "of the first");
    eventually("all nodes are listed", || listed("/lookup?topic=t") == [3, 3, 3]);

    let began = Instant::now();
    cut();
    eventually("each side lists itself", || listed("/lookup?topic=t") == [2, 2, 1]);
    // A refused connection would have proved a crash within a second.
    assert!(began.elapsed() > Duration::from_secs(2), "the cut is not silent");
    assert_eq!(publish(2, "t", "without a replica"), 503);
    eventually("two nodes take publishes", || publish(0, "later", "during the cut") == 200);
    assert_eq!(worker(0, "replicated").take(), "of the third");
    assert_eq!(worker(1, "held").take(), "of the first");

    heal();
    eventually("all nodes are listed again", || listed("/lookup?topic=t") == [3, 3, 3]);
    eventually("the third node takes publishes", || publish(2, "t", "after") == 200);
    assert_eq!(worker(2, "later").take(), "during the cut");
}
