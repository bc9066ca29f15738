//! Pauses of the whole cluster, and commands while a node is away.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::{Cluster, Nsqd, assert_says, eventually, request};

/// A cluster in which the first `hosts` nodes have `t/c`.
fn cluster(count: usize, hosts: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(count, flags);
    for node in &cluster.nodes[..hosts] {
        node.create_channel("t", "c");
    }
    cluster.wait_until_agreed();
    cluster
}

fn is_paused(node: &Nsqd) -> bool {
    node.channel_stats("t", "c")["paused"] == true
}

/// Whether `t/c` begins paused at a node that gets it now.
fn begins_paused(node: &Nsqd) -> bool {
    node.create_channel("t", "c");
    is_paused(node)
}

fn topic_stats(node: &Nsqd) -> Value {
    node.get("/stats?format=json&topic=t").json()["topics"][0].clone()
}

/// Kills a node, and waits until the first other one knows that.
fn kill(cluster: &mut Cluster, index: usize) {
    cluster.nodes[index].kill();
    let other = &cluster.nodes[usize::from(index == 0)];
    let is_down = || other.get("/members").text().contains(r#""state":"down""#);
    eventually("the node is down", is_down);
}

fn admin(node: &Nsqd, method: &str, body: &str) -> String {
    let answer = request(&node.http(), method, "/admin/api/topics/t/c", &[], body.as_bytes());
    let answer = answer.expect("an answer");
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.text()
}

#[test]
fn a_node_that_gets_the_topic_or_joins_during_a_pause_begins_paused() {
    let cluster = cluster(2, 1, &[]);
    assert_says(&cluster.nodes[0], "pause t/c", 0, "paused");
    assert_says(&cluster.nodes[0], "pause t", 0, "paused");
    let joined = Nsqd::start(&[&format!("-gossip-seed-address={}", cluster.nodes[1].gossip())]);
    for node in [&cluster.nodes[1], &joined] {
        node.post_ok("/pub?topic=t", b"x");
        assert!(is_paused(node) && topic_stats(node)["paused"] == true);
    }
    assert_says(&cluster.nodes[1], "resume t/c", 0, "resumed");
    eventually("the channel is resumed", || !is_paused(&joined));
    assert_eq!(topic_stats(&joined)["paused"], true);
}

#[test]
fn a_node_that_comes_back_follows_the_pause_and_the_resume_that_it_has_missed() {
    // Node 0 has no seeds, so the other one must find it.
    for away in [1, 0] {
        let mut cluster = cluster(2, 2, &[]);
        for (command, is_to_pause) in [("pause t/c", true), ("resume t/c", false)] {
            kill(&mut cluster, away);
            let name = cluster.nodes[away].http();
            assert_says(&cluster.nodes[1 - away], command, 0, &format!("{name}: the node is down"));
            cluster.nodes[away].launch();
            if away == 0 {
                cluster.wait_until_known(&[0, 1]);
            }
            let _consumer = cluster.nodes[away].consumer("t", "c", 1);
            assert_eq!(is_paused(&cluster.nodes[away]), is_to_pause, "before the first consumer");
            cluster.wait_until_known(&[0, 1]);
        }
    }
}

#[test]
fn a_pause_outlives_a_restart_of_all_nodes_and_reaches_a_queue_without_a_running_node() {
    let mut cluster = cluster(2, 1, &[]);
    assert!(cluster.nodes[0].terminate().success());
    cluster.wait_until_known(&[1]);
    assert_says(&cluster.nodes[1], "pause t/c", 0, "no running node has t/c");
    assert_says(&cluster.nodes[1], "pause t/c", 0, &cluster.nodes[0].gossip());
    cluster.nodes[1].kill();
    cluster.nodes[0].launch();
    cluster.nodes[1].launch();
    assert!(begins_paused(&cluster.nodes[1]));
    eventually("the first node follows", || is_paused(&cluster.nodes[0]));
}

#[test]
fn the_routes_of_nsqd_change_one_node() {
    let mut cluster = cluster(4, 2, &[]);
    cluster.nodes[0].post_ok("/channel/pause?topic=t&channel=c", b"");
    assert!(!is_paused(&cluster.nodes[1]) && !begins_paused(&cluster.nodes[2]));
    assert!(!cluster.nodes[0].data_path().join("cluster-pauses").exists());

    cluster.nodes[3].post_ok("/cluster/pause?topic=t&channel=c", b"");
    eventually("all are paused", || cluster.nodes[..3].iter().all(is_paused));
    cluster.nodes[1].post_ok("/channel/unpause?topic=t&channel=c", b"");
    cluster.nodes[1].restart();
    assert!(is_paused(&cluster.nodes[0]) && !is_paused(&cluster.nodes[1]));
    assert!(!begins_paused(&cluster.nodes[3]), "NSQ's tools resume each node by itself");
}

#[test]
fn a_pause_ends_with_the_name_of_its_queue() {
    let cluster = cluster(2, 2, &[]);
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    assert_says(first, "pause t/c", 0, "paused");
    second.post_ok("/topic/delete?topic=t", b"");
    assert!(begins_paused(second), "the first node still had the channel");
    for deletion in ["delete t/c", "delete t"] {
        cluster.wait_until_agreed();
        assert_says(first, "pause t/c", 0, "paused");
        assert_says(first, deletion, 0, "deleted");
        assert!(!begins_paused(first) && !begins_paused(second), "{deletion}");
    }
    cluster.wait_until_agreed();
    assert_says(first, "pause t/c", 0, "paused");
    for node in [first, second] {
        node.post_ok("/channel/delete?topic=t&channel=c", b"");
    }
    let file = first.data_path().join("cluster-pauses");
    eventually("the pause ends", || std::fs::read_to_string(&file).unwrap().contains("released"));
    assert!(!begins_paused(first));
}

#[test]
fn a_failover_follows_the_pause_of_the_cluster() {
    let mut cluster = cluster(2, 1, &["-replicas=2", "-min-replicas=2"]);
    eventually("a replica", || cluster.nodes[0].post("/pub?topic=t", b"x").status == 200);
    assert_says(&cluster.nodes[0], "pause t", 0, "paused");
    assert_says(&cluster.nodes[0], "pause t/c", 0, "paused");
    cluster.nodes[0].kill();
    let heir = &cluster.nodes[1];
    eventually("the failover", || topic_stats(heir)["channels"][0]["depth"].as_u64() > Some(0));
    assert!(is_paused(heir) && topic_stats(heir)["paused"] == true);
}

#[test]
fn an_ephemeral_or_unknown_queue_has_no_pause_in_the_cluster() {
    let node = Nsqd::start(&[]);
    let _consumer = node.consumer("t", "c#ephemeral", 0);
    assert_says(&node, "pause t/c#ephemeral", 0, "paused");
    for (query, code) in [
        ("topic=t&channel=c%23ephemeral", "EPHEMERAL_HAS_NO_CLUSTER_PAUSE"),
        ("topic=t&channel=", "INVALID_ARG_CHANNEL"),
        ("topic=t&channel=d", "CHANNEL_NOT_FOUND"),
        ("topic=u", "TOPIC_NOT_FOUND"),
    ] {
        assert_eq!(node.post(&format!("/cluster/pause?{query}"), b"").json()["message"], code);
    }
    assert!(!node.data_path().join("cluster-pauses").exists());
}

#[test]
fn commands_and_the_admin_name_a_node_that_is_down() {
    let mut cluster = cluster(3, 2, &[]);
    kill(&mut cluster, 1);
    let node = &cluster.nodes[0];
    let down = format!("{}: the node is down", cluster.nodes[1].http());
    for command in ["peek t/c", "dead list t/c"] {
        assert_says(node, command, 1, &down);
    }
    for command in ["seek -yes t/c newest", "empty -yes t/c"] {
        assert_says(node, command, 0, &down);
    }
    assert!(admin(node, "POST", r#"{"action":"pause"}"#).contains(&down));
    assert!(begins_paused(&cluster.nodes[2]));
    assert!(admin(node, "DELETE", "").contains(&down));
    assert!(!begins_paused(node));
    assert_says(node, "delete t", 1, "which cannot be counted; -yes allows it");
    assert_says(node, "delete -yes t", 0, &down);
}

#[test]
fn a_node_that_joins_has_the_replication_factors_before_its_first_topic() {
    let first = Nsqd::start(&[]);
    // Their text is longer than a frame.
    let topics = Vec::from_iter((0..400).map(|number| format!("{number:060}")));
    for topic in &topics {
        first.post_ok(&format!("/topic/replicas?topic={topic}&n=2"), b"");
    }
    let joined = Nsqd::start(&[&format!("-gossip-seed-address={}", first.gossip())]);
    joined.post_ok(&format!("/topic/create?topic={}", topics[399]), b"");
    let factor = joined.get(&format!("/topic/replicas?topic={}", topics[399])).json();
    assert_eq!(factor["replicas"], 2, "{factor}");
}

#[test]
fn a_take_gets_nothing_from_a_starting_node_before_it_has_the_pauses() {
    let mut cluster = cluster(2, 2, &[]);
    cluster.nodes[1].post_ok("/pub?topic=t", b"x");
    assert!(cluster.nodes[1].terminate().success());
    cluster.nodes[0].post_ok("/cluster/pause?topic=t&channel=c", b"");
    cluster.nodes[0].freeze();
    let began = Instant::now();
    cluster.nodes[1].launch();
    let assert_takes_nothing = |query: &str| {
        let answer =
            cluster.nodes[1].post(&format!("/message/take?topic=t&channel=c&{query}"), b"");
        // A node delivers if no other one has answered within a second.
        let has_given_up = began.elapsed() >= Duration::from_secs(1);
        assert!(answer.json()["messages"][0].is_null() || has_given_up, "{query}");
    };
    assert_takes_nothing("scope=node&wait=20ms");
    assert_takes_nothing("wait=20ms");
    cluster.nodes[0].thaw();
    assert_takes_nothing("count=1");
}

#[test]
fn a_pause_from_an_earlier_drain_does_not_come_back_with_the_next_one() {
    for (at, ending) in [
        (0, "/channel/unpause?topic=t&channel=c"),
        (0, "/channel/delete?topic=t&channel=c"),
        (0, "/topic/delete?topic=t"),
        (1, "/cluster/unpause?topic=t&channel=c"),
    ] {
        let mut cluster = cluster(2, 1, &[]);
        for node in &mut cluster.nodes {
            let file = node.data_path().join("pauses-and-deletions");
            std::fs::write(file, "t c 17 00000000000000a1 true\n").unwrap();
            node.restart();
        }
        cluster.wait_until_agreed();
        cluster.nodes[at].post_ok(ending, b"");
        cluster.nodes[0].restart();
        cluster.wait_until_known(&[0, 1]);
        let [leaves, stays] = &cluster.nodes[..] else { unreachable!() };
        leaves.create_channel("t", "c");
        leaves.post_ok("/pub?topic=t", b"x");
        leaves.post_ok("/drain", b"");
        eventually("the message moves", || topic_stats(stays)["channels"][0]["depth"] == 1);
        assert!(!is_paused(stays), "{ending}");
    }
}

#[test]
fn a_slow_resume_of_an_older_command_does_not_end_a_later_pause() {
    let cluster = cluster(2, 1, &[]);
    let node = &cluster.nodes[0];
    let confirm = || node.post("/channel/unpause?topic=t&channel=c&cluster=true", b"");
    node.post_ok("/cluster/unpause?topic=t&channel=c", b"");
    assert_eq!(confirm().status, 200);
    node.post_ok("/cluster/pause?topic=t&channel=c", b"");
    assert_eq!(confirm().json()["message"], "PAUSED_IN_CLUSTER");
    assert!(is_paused(node) && begins_paused(&cluster.nodes[1]));
    admin(node, "POST", r#"{"action":"unpause"}"#);
    assert!(!cluster.nodes.iter().any(is_paused));
}

#[test]
fn a_node_that_was_away_follows_a_resume_although_others_were_paused_one_by_one_since() {
    let mut cluster = cluster(2, 2, &[]);
    let [first, away] = &mut cluster.nodes[..] else { unreachable!() };
    away.post_ok("/channel/pause?topic=t&channel=c", b"");
    assert!(away.terminate().success());
    first.post_ok("/cluster/unpause?topic=t&channel=c", b"");
    first.post_ok("/channel/pause?topic=t&channel=c", b"");
    away.launch();
    eventually("the resume arrives", || !is_paused(away));
    assert!(is_paused(first));
}
