//! A node that was away catches up with the queues that were created, emptied and deleted
//! meanwhile.

use serde_json::Value;

use crate::support::{Cluster, Nsqd, assert_says, eventually, set_policy, tool};

/// Two nodes that both have `t/c` and `t/d`.
fn two_nodes(flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(2, flags);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        node.create_channel("t", "d");
    }
    cluster.wait_until_agreed();
    cluster
}

/// Kills the second node, and waits until the first one knows that.
fn kill_second(cluster: &mut Cluster) {
    cluster.nodes[1].kill();
    let is_down = || cluster.nodes[0].get("/members").text().contains(r#""state":"down""#);
    eventually("the node is down", is_down);
}

/// The channels of `t` at a node, each with its depth. It is empty without the topic.
fn depths(node: &Nsqd) -> String {
    let stats = node.get("/stats?format=json&topic=t").json();
    let channels = stats["topics"][0]["channels"].as_array().cloned().unwrap_or_default();
    let depth =
        |it: &Value| format!("{}={}", it["channel_name"].as_str().expect("a name"), it["depth"]);
    Vec::from_iter(channels.iter().map(depth)).join(" ")
}

fn channel_names(node: &Nsqd) -> Value {
    node.get("/lookup?topic=t").json()["channels"].clone()
}

/// Publishes to `t`, and returns whether the node knew the message.
fn is_repeat(node: &Nsqd, body: &[u8]) -> bool {
    let mut answer = None;
    eventually("the home takes it", || {
        answer.insert(node.post("/pub?topic=t", body)).status == 200
    });
    answer.expect("an answer").header("x-nsq-repeats").is_some_and(|count| count != "0")
}

#[test]
fn a_node_that_returns_creates_empties_and_deletes_what_it_has_missed() {
    let mut cluster = two_nodes(&[]);
    cluster.nodes[1].post_ok("/mpub?topic=t", b"1\n2");
    cluster.nodes[1].post_ok("/pub?topic=gone", b"1");
    cluster.wait_until_agreed();
    kill_second(&mut cluster);
    for command in ["create t/new", "empty -yes t/c", "delete -yes t/d", "delete -yes gone"] {
        assert_says(&cluster.nodes[0], command, 0, "the node is down");
    }
    cluster.nodes[1].launch();
    cluster.nodes[1].post_ok("/pub?topic=t", b"3");
    eventually("the node has caught up", || depths(&cluster.nodes[1]) == "c=1 new=1");
    for node in &cluster.nodes {
        eventually("the names are gone", || {
            channel_names(node) == serde_json::json!(["c", "new"])
                && node.get("/lookup?topic=gone").status == 404
        });
    }
    cluster.nodes[1].restart();
    assert_eq!(depths(&cluster.nodes[1]), "c=1 new=1");
}

#[test]
fn a_new_topic_does_not_get_a_deleted_channel_that_a_frozen_node_still_announces() {
    let cluster = Cluster::of(2);
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    second.create_channel("t", "c");
    second.create_channel("t", "d");
    cluster.wait_until_agreed();
    second.freeze();
    assert_eq!(first.post("/cluster/delete?topic=t&channel=d", b"").status, 200);
    first.post_ok("/pub?topic=t", b"1");
    eventually("the topic has the other channel", || depths(first) == "c=1");
    second.thaw();
    eventually("the node has caught up", || depths(second) == "c=0");
}

#[test]
fn what_a_node_has_accepted_since_a_request_stays() {
    for (command, left) in [("empty -yes t/c", "c=1 d=3"), ("delete -yes t", "c=1 d=1")] {
        let mut cluster = two_nodes(&[]);
        cluster.nodes[1].post_ok("/mpub?topic=t", b"1\n2");
        kill_second(&mut cluster);
        assert_says(&cluster.nodes[0], command, 0, "the node is down");
        cluster.nodes[0].kill();
        cluster.nodes[1].launch();
        cluster.nodes[1].post_ok("/pub?topic=t", b"3");
        cluster.nodes[0].launch();
        eventually(command, || depths(&cluster.nodes[1]) == left);
        assert_eq!(tool(&cluster.nodes[1], "sub t/c -n=1"), (Some(0), "3\n".to_owned()));
    }
}

#[test]
fn no_failover_brings_back_what_was_emptied_while_its_node_was_down() {
    let mut cluster = two_nodes(&["-replicas=2", "-min-replicas=2", "-takeover-after=1h"]);
    eventually("a replica", || cluster.nodes[1].post("/pub?topic=t", b"1").status == 200);
    let id = cluster.nodes[1].get("/replicas").json()["node"].as_str().unwrap().to_owned();
    kill_second(&mut cluster);
    assert_says(&cluster.nodes[0], "empty -yes t/c", 0, "the node is down");
    cluster.nodes[0].post_ok(&format!("/replicas/serve?node={id}"), b"");
    eventually("the failover", || !depths(&cluster.nodes[0]).ends_with("d=0"));
    assert!(depths(&cluster.nodes[0]).starts_with("c=0 "));
}

#[test]
fn a_node_that_was_down_brings_no_ids_back_after_the_topic_was_emptied() {
    let mut cluster = two_nodes(&["-replicas=2", "-takeover-after=1s"]);
    set_policy(&cluster.nodes[0], "once = '1h'");

    eventually("both nodes deduplicate", || is_repeat(&cluster.nodes[1], b"first"));
    assert!(!is_repeat(&cluster.nodes[1], b"corrected"));
    kill_second(&mut cluster);
    assert_says(&cluster.nodes[0], "empty -yes t", 0, "the node is down");
    cluster.nodes[1].launch();
    cluster.wait_until_known(&[0, 1]);
    assert!(cluster.nodes[0].terminate().success());
    assert!(!is_repeat(&cluster.nodes[1], b"corrected"));
    assert!(is_repeat(&cluster.nodes[1], b"corrected"));
}

#[test]
fn a_node_that_learns_late_of_an_emptying_keeps_its_newer_ids() {
    for command in ["empty -yes t", "delete -yes t"] {
        let mut cluster = two_nodes(&[]);
        set_policy(&cluster.nodes[0], "once = '1h'\nscope = 'node'");
        eventually("it deduplicates", || is_repeat(&cluster.nodes[1], b"old"));
        kill_second(&mut cluster);
        assert_says(&cluster.nodes[0], command, 0, "the node is down");
        cluster.nodes[0].kill();
        cluster.nodes[1].launch();
        assert!(!is_repeat(&cluster.nodes[1], b"new"));
        cluster.nodes[0].launch();
        eventually(command, || !is_repeat(&cluster.nodes[1], b"old"));
        assert!(is_repeat(&cluster.nodes[1], b"new"), "{command}");
        cluster.nodes[1].restart();
        assert!(is_repeat(&cluster.nodes[1], b"new"), "{command}, and a restart");
    }
}

#[test]
fn a_backup_is_not_deleted_again_when_it_is_restored() {
    let mut cluster = two_nodes(&[]);
    let saved = tempfile::tempdir().unwrap();
    cluster.nodes[1].post_ok("/pub?topic=t", b"1");
    cluster.nodes[1].post_ok("/backup", b"");
    let data_path = cluster.nodes[1].data_path().to_owned();
    let backup = saved.path().join("backup");
    std::fs::rename(data_path.join("backup"), &backup).unwrap();
    kill_second(&mut cluster);
    assert_says(&cluster.nodes[0], "delete -yes t", 0, "the node is down");
    std::fs::remove_dir_all(&data_path).unwrap();
    std::fs::rename(&backup, &data_path).unwrap();
    cluster.nodes[1].launch();
    eventually("the node has the request", || data_path.join("cluster-changes").exists());
    assert_eq!(depths(&cluster.nodes[1]), "c=1 d=1");
}

#[test]
fn a_node_confirms_only_the_requests_of_a_node_that_it_reaches() {
    let mut cluster = two_nodes(&[]);
    let id = cluster.nodes[1].get("/replicas").json()["node"].as_str().unwrap().to_owned();
    let sync = format!("/cluster/sync?node={id}");
    for node in &cluster.nodes {
        eventually("the confirmation", || node.post(&sync, b"").status == 200);
    }
    cluster.nodes[1].kill();
    assert_eq!(cluster.nodes[0].post(&sync, b"").json()["message"], "NOT_SYNCED");
}

#[test]
fn a_request_with_a_misspelt_parameter_deletes_nothing() {
    let cluster = two_nodes(&[]);
    let node = &cluster.nodes[0];
    let answer = node.post("/cluster/delete?topic=t&chanel=c", b"");
    assert_eq!(answer.json()["message"], "ONLY_ARGS_TOPIC_AND_CHANNEL");
    assert_eq!(depths(node), "c=0 d=0");
}

#[test]
fn no_failover_brings_back_the_emptied_backlog_of_a_paused_topic() {
    let mut cluster = two_nodes(&["-replicas=2", "-min-replicas=2", "-takeover-after=1h"]);
    cluster.nodes[1].post_ok("/cluster/pause?topic=t", b"");
    eventually("a replica", || cluster.nodes[1].post("/pub?topic=t", b"1").status == 200);
    let id = cluster.nodes[1].get("/replicas").json()["node"].as_str().unwrap().to_owned();
    kill_second(&mut cluster);
    let survivor = &cluster.nodes[0];
    assert_says(survivor, "empty -yes t", 0, "the node is down");
    survivor.post_ok("/cluster/unpause?topic=t", b"");
    survivor.post_ok(&format!("/replicas/serve?node={id}"), b"");
    eventually("the replica is finished", || {
        let replicas = survivor.get("/replicas").json();
        replicas["chapters"].as_array().unwrap().iter().all(|it| it["finished"] == it["messages"])
    });
    assert_eq!(depths(survivor), "c=0 d=0");
}
