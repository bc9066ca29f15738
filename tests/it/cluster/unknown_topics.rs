//! A library that asks for a topic before its first message gets a node to subscribe at.

use crate::support::{Cluster, Nsqd, eventually, request};

const GO_NSQ: &str = "Accept: application/vnd.nsq; version=1.0";
const NSQJS: &str = "User-Agent: node-fetch/1.0 (+https://github.com/bitinn/node-fetch)";

/// The TCP ports that a lookup lists, or `None` for a 404.
fn look_up(node: &Nsqd, topic: &str, headers: &[&str]) -> Option<Vec<u16>> {
    let path = format!("/lookup?topic={topic}");
    let answer = request(&node.lookup_http(), "GET", &path, headers, b"").expect("an answer");
    let producers = answer.json()["producers"].as_array().cloned()?;
    Some(producers.iter().map(|it| it["tcp_port"].as_u64().expect("a port") as u16).collect())
}

#[test]
fn only_a_library_gets_a_node_and_only_for_a_valid_name_that_is_unknown() {
    let node = Nsqd::start(&[]);
    for library in [GO_NSQ, NSQJS] {
        assert_eq!(look_up(&node, "t", &[library]), Some(vec![node.tcp_port()]), "{library}");
    }
    assert_eq!(look_up(&node, "t", &["Accept: */*"]), None);
    assert_eq!(look_up(&node, "t", &[GO_NSQ, "X-NSQ-Only-Looks: true"]), None);
    assert_eq!(look_up(&node, "t$", &[GO_NSQ]), None);

    request(&node.lookup_http(), "POST", "/topic/create?topic=inactive", &[], b"")
        .expect("an answer");
    assert_eq!(look_up(&node, "inactive", &[GO_NSQ]), Some(vec![]));
}

#[test]
fn two_services_that_start_first_both_get_the_first_message_of_any_node() {
    let cluster = Cluster::of(3);
    for (node, channel) in cluster.nodes.iter().zip(["archive", "metrics"]) {
        // The second one may find the first one's node already.
        let listed = look_up(node, "t", &[GO_NSQ]).expect("an answer");
        let named = cluster.nodes.iter().find(|it| it.tcp_port() == listed[0]).expect("a member");
        drop(named.consumer("t", channel, 0));
    }
    cluster.wait_until_agreed();

    cluster.nodes[2].post_ok("/pub?topic=t", b"first");
    for channel in ["archive", "metrics"] {
        assert_eq!(cluster.nodes[2].consumer("t", channel, 1).take(), "first");
    }
}

#[test]
fn a_deleted_topic_gets_no_node_also_after_a_restart() {
    let mut cluster = Cluster::of(2);
    for (topic, route) in [("a", "/topic/delete"), ("b", "/cluster/delete")] {
        cluster.nodes[0].create_channel(topic, "c");
        cluster.wait_until_agreed();
        cluster.nodes[0].post_ok(&format!("{route}?topic={topic}"), b"");
        for node in &cluster.nodes {
            eventually("it is not listed", || look_up(node, topic, &[]).is_none());
            assert_eq!(look_up(node, topic, &[GO_NSQ]), None, "{route}");
        }
    }
    cluster.nodes[1].restart();
    eventually("it has joined", || look_up(&cluster.nodes[1], "new", &[GO_NSQ]).is_some());
    for topic in ["a", "b"] {
        assert_eq!(look_up(&cluster.nodes[1], topic, &[GO_NSQ]), None, "{topic}");
    }
}

#[test]
fn a_draining_node_names_another() {
    let cluster = Cluster::of(2);
    // It stays for as long as a consumer has this message.
    cluster.nodes[0].post_ok("/pub?topic=busy", b"1");
    let mut consumer = cluster.nodes[0].consumer("busy", "c", 1);
    consumer.message();
    cluster.nodes[0].post_ok("/drain", b"");
    let other = Some(vec![cluster.nodes[1].tcp_port()]);
    assert_eq!(look_up(&cluster.nodes[0], "t", &[GO_NSQ]), other);
}

#[test]
fn a_node_whose_seed_is_down_names_itself_because_it_takes_publishes() {
    let absent = Nsqd::prepare(&[]);
    let mut alone = Nsqd::prepare(&[]);
    alone.set_seeds(vec![absent.gossip()]);
    alone.launch();
    assert_eq!(look_up(&alone, "t", &[GO_NSQ]), Some(vec![alone.tcp_port()]));
}
