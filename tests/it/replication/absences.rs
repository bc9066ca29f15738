//! Nodes that are away hold nothing up, and do not act on old state when they return.

use std::time::{Duration, Instant};

use super::replicas::take_all_of_channel;
use crate::support::{
    Cluster, Nsqd, assert_says, eventually, for_a_while, policy, request, set_policy, tool,
};

const FLAGS: [&str; 2] = ["-safety=machine", "-takeover-after=1s"];

/// A cluster with a job that has the id `job`.
fn cluster_with_job(count: usize, rules: &str) -> Cluster {
    let cluster = Cluster::with(count, &FLAGS);
    let first = &cluster.nodes[0];
    set_policy(first, rules);
    assert_says(first, "create t/c", 0, "");
    let path = "/pub?topic=t&id=job";
    eventually("the job is stored", || first.post(path, br#"{"id":"job"}"#).status == 200);
    cluster
}

/// The node that delivers the job.
fn primary(cluster: &Cluster) -> usize {
    let has_job = |node: &Nsqd| {
        let stats = node.get("/stats?format=json&topic=t").json();
        stats["topics"][0]["channels"][0]["depth"] == 1
    };
    eventually("a node has the job", || cluster.nodes.iter().any(has_job));
    cluster.nodes.iter().position(has_job).expect("it has")
}

fn cancel(node: &Nsqd) -> u16 {
    node.post("/message/cancel?topic=t&channel=c&job_id=job", b"").status
}

fn has_delivered(node: &Nsqd) -> bool {
    let stats = node.get("/stats?format=json&topic=t").json();
    stats["topics"][0]["channels"][0]["in_flight_count"].as_u64() > Some(0)
}

#[test]
fn a_thawed_node_does_not_run_a_job_that_was_cancelled_meanwhile() {
    let cluster = Cluster::with(3, &FLAGS);
    let [frozen, other, _] = &cluster.nodes[..] else { unreachable!() };
    assert_says(frozen, "create t/c", 0, "");
    let mut worker = frozen.consumer("t", "c", 0);
    eventually("it is stored", || frozen.post("/pub?topic=t", b"cancelled").status == 200);
    frozen.freeze();

    eventually("the job is cancelled", || {
        cluster.nodes[1..].iter().any(|node| {
            let answer = node.post("/channel/cancel?topic=t&channel=c&contains=cancelled", b"");
            answer.status == 200 && answer.json()["count"] == 1
        })
    });
    worker.command("RDY 1", None);
    frozen.thaw();
    eventually("it is back", || tool(other, "status").0 == Some(0));
    frozen.post_ok("/pub?topic=t", b"new");
    assert_eq!(worker.take(), "new");
}

#[test]
fn a_forgotten_node_holds_its_old_replicas_back() {
    let mut cluster = cluster_with_job(3, "once = '1h'");
    let dead = primary(&cluster);
    cluster.nodes[dead].kill();
    let other = (dead + 1) % 3;
    eventually("the job is cancelled", || matches!(cancel(&cluster.nodes[other]), 200 | 404));
    let forget = format!("members forget -yes {}", cluster.nodes[dead].http());
    eventually("it is forgotten", || tool(&cluster.nodes[other], &forget).0 == Some(0));
    eventually("the others have deleted the chapter", || {
        let mut others = cluster.nodes.iter().enumerate().filter(|(at, _)| *at != dead);
        others.all(|(_, it)| it.get("/replicas?topic=t").json()["chapters"][0].is_null())
    });

    let seed = cluster.nodes[other].gossip();
    cluster.nodes[dead].set_seeds(vec![seed]);
    cluster.nodes[dead].launch();
    let returned = &cluster.nodes[dead];
    let _worker = returned.consumer("t", "c", 1);
    eventually("it says why", || returned.log().contains("the cluster had forgotten this node"));
    for_a_while(Duration::from_secs(5), "the job does not run", || !has_delivered(returned));
}

#[test]
fn a_node_that_starts_alone_withholds_expired_jobs_until_it_has_the_policies() {
    let mut cluster = Cluster::with(3, &FLAGS);
    set_policy(&cluster.nodes[0], "message_ttl = '5s'");
    assert_says(&cluster.nodes[0], "create t/c", 0, "");
    eventually("it is stored", || cluster.nodes[0].post("/pub?topic=t", b"job").status == 200);
    let stored_at = Instant::now();
    cluster.nodes[0].kill();
    eventually("the TTL is raised", || {
        let raised = policy("message_ttl = '1h'");
        let answer =
            request(&cluster.nodes[1].http(), "PUT", "/config/policy", &[], raised.as_bytes());
        answer.is_ok_and(|it| it.status == 200)
    });
    cluster.nodes[1..].iter().for_each(Nsqd::freeze);
    eventually("the old TTL is over", || stored_at.elapsed() > Duration::from_secs(6));

    cluster.nodes[0].launch();
    let worker = cluster.nodes[0].consumer("t", "c", 1);
    for_a_while(Duration::from_secs(6), "it withholds", || !has_delivered(&cluster.nodes[0]));
    cluster.nodes[1..].iter().for_each(Nsqd::thaw);
    drop(worker);
    take_all_of_channel("t", "c", &Vec::from_iter(&cluster.nodes), ["job".to_owned()].into());
}

#[test]
fn a_silent_zone_refuses_no_publish_and_status_names_the_messages_in_one_zone() {
    let mut nodes: Vec<Nsqd> = Vec::new();
    for zone in ["a", "a", "b", "b", "b"] {
        let mut node = Nsqd::prepare(&["-safety=machine", &format!("-topology-zone={zone}")]);
        node.set_seeds(nodes.first().map(Nsqd::gossip).into_iter().collect());
        node.launch();
        nodes.push(node);
    }
    let cluster = Cluster { nodes };
    cluster.wait_until_known(&[0, 1, 2, 3, 4]);
    let (staying, silent) = cluster.nodes.split_at(2);
    assert_says(&staying[0], "create t/c", 0, "");
    eventually("it has a replica", || staying[0].post("/pub?topic=t", b"early").status == 200);

    silent.iter().for_each(Nsqd::freeze);
    staying[0].post_ok("/pub?topic=t", b"in one zone");
    let lacks_zone = || tool(&staying[0], "status").1.contains("no replica in a second zone");
    eventually("it is named", lacks_zone);
    silent.iter().for_each(Nsqd::thaw);
    eventually("it is repaired", || !lacks_zone());
}

#[test]
fn a_job_is_cancelled_while_one_of_three_replicas_is_down() {
    let mut cluster = cluster_with_job(3, "once = '1h'\nreplicas = 3");
    let home = primary(&cluster);
    eventually("all have the job", || {
        let has_it = |it: &Nsqd| it.get("/replicas?topic=t").json()["chapters"][0].is_object();
        cluster.nodes.iter().all(has_it)
    });
    cluster.nodes[(home + 1) % 3].kill();
    assert_eq!(cancel(&cluster.nodes[home]), 200);
}

#[test]
fn a_job_with_the_id_of_an_earlier_policy_is_not_called_unknown() {
    let cluster = cluster_with_job(1, "once = '1h'");
    set_policy(&cluster.nodes[0], "once = '1h'\nid = '/id'");
    eventually("the request has an answer", || cancel(&cluster.nodes[0]) != 503);
    assert_eq!(cancel(&cluster.nodes[0]), 409);
}

#[test]
fn a_confirmed_retry_outlasts_a_kill() {
    let mut cluster = cluster_with_job(1, "once = '1h'");
    let node = &mut cluster.nodes[0];
    let mut worker = node.consumer("t", "c", 1);
    let (id, ..) = worker.message();
    worker.command(&format!("REQ {id} 3000000"), None);
    node.wait_for_stat("t", "c", "deferred_count", 1);
    // The stop saves the delay.
    node.restart();
    node.wait_for_stat("t", "c", "deferred_count", 1);

    assert_says(node, "retry -yes t/c", 0, "1 job");
    node.kill();
    node.launch();
    node.wait_for_stat("t", "c", "depth", 1);
}
