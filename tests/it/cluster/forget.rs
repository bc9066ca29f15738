//! Machines that are gone for good need no operator.

use crate::replication::replicas::wait_for_replicas;
use crate::support::{Cluster, Nsqd, assert_says, eventually, set_policy, tool};

fn join(seed: &Nsqd, flags: &[&str]) -> Nsqd {
    let mut node = Nsqd::prepare(flags);
    node.set_seeds(vec![seed.gossip()]);
    node.launch();
    node
}

#[track_caller]
fn wait_for_unreachable(node: &Nsqd, count: &str) {
    eventually("the header counts the unreachable members", || {
        node.get("/lookup?topic=t").header("x-nsq-unreachable-members") == Some(count)
    });
}

/// Publishes a message without replicas, and waits until `observer` would know that it is lost.
fn leave_message(node: &Nsqd, observer: &Nsqd) {
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"only here");
    let id = node.get("/members").json()["node"].clone();
    eventually("the other node has the backlog", || {
        let report = observer.get("/health/report").json();
        let mut reported = report["neighbours"].as_array().into_iter().flatten();
        reported.any(|it| it["node"] == id && it.to_string().contains("\"only_here\":1"))
    });
}

#[test]
fn a_stopped_node_is_forgotten_after_its_own_time_and_delivers_when_it_returns() {
    let mut observer = Nsqd::start(&[]);
    let mut leaving = join(&observer, &["-forget-after=3s"]);
    leave_message(&leaving, &observer);
    leaving.terminate();
    observer.restart();
    eventually("the node is forgotten", || observer.log().contains("a node is forgotten"));
    wait_for_unreachable(&observer, "0");
    leaving.launch();
    assert_eq!(leaving.consumer("t", "c", 1).take(), "only here");
}

#[test]
fn killed_nodes_are_forgotten_after_their_own_times_or_by_one_command() {
    let old = Nsqd::start(&[]);
    let mut short = join(&old, &["-forget-after=2s"]);
    let mut long = [join(&old, &[]), join(&old, &[])];
    eventually("all nodes are members", || tool(&old, "members").1.matches("alive").count() == 4);
    // The time is asked for once a second, and is not shown anywhere.
    let seconds =
        || old.get("/health/report").json()["now"].as_i64().expect("the time") / 1_000_000_000;
    let met_at = seconds();
    eventually("the nodes have asked each other", || seconds() >= met_at + 3);
    short.kill();
    for node in &mut long {
        node.kill();
    }
    eventually("one node is forgotten", || old.log().contains("a node is forgotten"));
    let new = join(&old, &[]);
    for node in [&old, &new] {
        wait_for_unreachable(node, "2");
    }
    assert_says(&new, "members forget -down -yes", 0, "forgotten by 2 nodes");
    for node in [&old, &new] {
        wait_for_unreachable(node, "0");
    }
    assert_says(&old, "status -wait", 0, "2 nodes");
    assert_eq!(old.log().matches("a node is forgotten").count(), 1);
}

#[test]
fn with_safety_only_an_operator_makes_a_cluster_of_one() {
    let mut cluster = Cluster::with(2, &["-safety=machine", "-forget-after=2s"]);
    wait_for_replicas(&cluster.nodes[0], "t");
    cluster.nodes[1].kill();
    let last = &cluster.nodes[0];
    eventually("the node is forgotten", || last.log().contains("a node is forgotten"));
    wait_for_unreachable(last, "0");
    assert_eq!(last.post("/pub?topic=t", b"alone").status, 503);
    assert_says(last, "members forget -down -yes", 0, "forgotten by 1 node");
    eventually("it acknowledges alone", || last.post("/pub?topic=t", b"alone").status == 200);
}

#[test]
fn dead_nodes_whose_replicas_are_rebuilt_are_no_obstacle_and_are_named() {
    let flags = ["-safety=machine", "-takeover-after=1s", "-repair-after=1s"];
    let mut cluster = Cluster::with(4, &flags);
    let (first, others) = cluster.nodes.split_first_mut().expect("four nodes");
    set_policy(first, "once = '10m'\nid = '/id'");
    assert_says(first, "create t/c", 0, "");
    eventually("a job is stored", || {
        first.post("/pub?topic=t&defer=30m", br#"{"id":"job"}"#).status == 200
    });
    assert_says(first, "status -wait", 0, "4 nodes");
    for node in &mut others[..2] {
        let id = node.get("/members").json()["node"].clone();
        node.kill();
        eventually("its replicas are rebuilt", || {
            first.get("/health/report").json()["rebuilt"]
                .as_array()
                .is_some_and(|it| it.contains(&id))
        });
    }
    for command in ["rebalance", "peek t/c", "backup"] {
        eventually(command, || {
            let (code, said) = tool(first, command);
            code == Some(0) && others[..2].iter().all(|dead| said.contains(&dead.http()))
        });
    }
    for status in [200, 404] {
        eventually("the job is cancelled", || {
            first.post("/message/cancel?topic=t&channel=c&job_id=job", b"").status == status
        });
    }
    assert_says(first, "status -wait -timeout=1s", 1, "down");
}
