//! Running jobs stay with their workers while nodes restart.

use std::time::Duration;

use rustix::process::Signal;

use super::{cluster, consumer, program_with, subscribed, taken};
use crate::replication::replicas::wait_for_replicas;
use crate::support::{Cluster, Frame, Nsqd, RawClient, assert_says, eventually, set_policy, tool};

/// Three nodes, of which the first has a job. No job times out within a test.
fn with_job(flags: &[&str]) -> Cluster {
    let cluster = cluster(3, &[&["-safety=machine", "-msg-timeout=15m"], flags].concat());
    for node in &cluster.nodes {
        wait_for_replicas(node, "first");
    }
    cluster.nodes[0].post_ok("/pub?topic=t", b"job");
    cluster
}

fn sum(nodes: &[Nsqd], counter: &str) -> u64 {
    nodes.iter().filter_map(|node| node.channel_stats("t", "c")[counter].as_u64()).sum()
}

fn restart_in_turn(cluster: &mut Cluster) {
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].restart();
        cluster.wait_until_known(&[0, 1, 2]);
        wait_for_replicas(&cluster.nodes[index], &format!("after{index}"));
        eventually("one node holds the job", || sum(&cluster.nodes, "in_flight_count") == 1);
    }
}

fn wait_until_finished(nodes: &[Nsqd]) {
    let counters = ["in_flight_count", "deferred_count", "depth"];
    eventually("the job is finished", || counters.iter().all(|name| sum(nodes, name) == 0));
}

#[test]
fn a_receipt_finishes_its_job_after_all_nodes_were_restarted() {
    let mut cluster = with_job(&[]);
    let job = taken(&cluster.nodes[1], "wait=1m").remove(0);
    let receipt = job["receipt"].as_str().unwrap().as_bytes();
    restart_in_turn(&mut cluster);

    assert!(taken(&cluster.nodes[0], "").is_empty());
    cluster.nodes[0].post_ok("/message/touch", receipt);
    cluster.nodes[1].post_ok("/message/finish", receipt);
    wait_until_finished(&cluster.nodes);
    assert_eq!(cluster.nodes[1].post("/message/finish", receipt).status, 404);
}

#[test]
fn a_receipt_rejects_its_job_at_the_next_node() {
    let mut cluster = with_job(&[]);
    let job = taken(&cluster.nodes[1], "wait=1m").remove(0);
    cluster.nodes[0].terminate();
    cluster.nodes[1].post_ok("/message/reject", job["receipt"].as_str().unwrap().as_bytes());
    wait_until_finished(&cluster.nodes[1..]);
}

#[test]
fn a_worker_of_a_standalone_gateway_keeps_its_job_while_all_nodes_restart() {
    let mut cluster = with_job(&[]);
    let lookups = cluster.nodes.iter().map(|it| format!("-lookupd-http-address={}", it.http()));
    let lookups = Vec::from_iter(lookups);
    let flags = Vec::from_iter(lookups.iter().map(String::as_str).chain(["-msg-timeout=15m"]));
    let (_gateway, [tcp, _]) = program_with(&flags);
    let mut worker = subscribed(RawClient::v2(&tcp), 5);
    let (id, ..) = worker.message();
    restart_in_turn(&mut cluster);

    worker.command(&format!("FIN {id}"), None);
    wait_until_finished(&cluster.nodes);
    cluster.nodes[0].post_ok("/pub?topic=t", b"next");
    assert_eq!(worker.take(), "next");
}

/// Stops the first node, while its worker has the job. Returns that worker and the id.
fn stop_with_running_job(cluster: &Cluster) -> (RawClient, String) {
    let mut worker = consumer(&cluster.nodes[0], 5);
    let (id, ..) = worker.message();
    cluster.nodes[0].signal(Signal::TERM);
    eventually("it waits", || cluster.nodes[0].log().contains("waiting for running jobs"));
    eventually("the job has moved", || sum(&cluster.nodes[1..], "in_flight_count") == 1);
    (worker, id)
}

#[test]
fn a_gateway_that_stops_hands_over_and_then_waits_for_its_own_worker() {
    let mut cluster = with_job(&["-stop-wait=1h"]);
    let (mut worker, id) = stop_with_running_job(&cluster);
    worker.command(&format!("FIN {id}"), None);
    assert!(cluster.nodes[0].wait().success());
    wait_until_finished(&cluster.nodes[1..]);
}

#[test]
fn a_worker_whose_older_job_still_runs_gets_new_ones_from_a_gateway_that_stops() {
    let mut cluster = with_job(&["-stop-wait=1h"]);
    let (mut worker, id) = stop_with_running_job(&cluster);
    for node in &cluster.nodes[1..] {
        node.post_ok("/pub?topic=t", b"short");
        assert_eq!(worker.take(), "short");
    }
    worker.command(&format!("FIN {id}"), None);
    assert!(cluster.nodes[0].wait().success());
    wait_until_finished(&cluster.nodes[1..]);
}

#[test]
fn jobs_that_wait_for_the_worker_of_a_stopping_gateway_raise_no_alarm() {
    let cluster = with_job(&["-stop-wait=1h"]);
    let (mut worker, _) = stop_with_running_job(&cluster);
    worker.command("RDY 0", None);
    let node = &cluster.nodes[1];
    eventually("a backlog has grown for a while", || {
        node.post_ok("/pub?topic=t", b"waits");
        let report = node.get("/health/report?topic=t&channel=c").json();
        report["queues"].as_array().unwrap().iter().any(|it| it["oldest"].as_u64() > Some(6))
    });
    let (_, said) = tool(node, "status");
    assert!(said.contains("stopping") && !said.contains("t/c:"), "{said}");
}

#[test]
fn commands_count_a_node_that_waits_for_a_job_as_stopped() {
    let cluster = with_job(&["-stop-wait=1h"]);
    let _worker = stop_with_running_job(&cluster);
    for asked in &cluster.nodes[..2] {
        for command in ["create t/other", "pause t/c", "resume t/c", "delete -yes t/other"] {
            assert_says(asked, command, 0, "will apply the change when it is back");
        }
    }
    assert_says(&cluster.nodes[0], "create new", 0, "");
    set_policy(&cluster.nodes[1], "channel = \"c\"\nmax_attempts = 5");
    assert_says(&cluster.nodes[0], "policy remove -yes", 0, "saved on 2 nodes");
}

#[test]
fn a_single_node_waits_for_the_job_of_a_worker_at_its_own_port() {
    let mut cluster = cluster(1, &["-msg-timeout=15m", "-stop-wait=1h"]);
    let node = &mut cluster.nodes[0];
    node.post_ok("/pub?topic=t", b"long");
    let mut worker = subscribed(RawClient::v2(&node.tcp()), 2);
    let (id, ..) = worker.message();
    node.signal(Signal::TERM);
    eventually("it waits", || node.log().contains("waiting for running jobs"));
    node.post_ok("/pub?topic=t", b"short");
    assert_eq!(worker.take(), "short");

    worker.command(&format!("FIN {id}"), None);
    assert!(node.wait().success());
    node.launch();
    wait_until_finished(&cluster.nodes);
}

#[test]
fn a_second_signal_ends_that_wait_and_the_job_comes_again_at_once() {
    let mut cluster = with_job(&["-stop-wait=1h"]);
    let _worker = stop_with_running_job(&cluster);
    assert!(cluster.nodes[0].terminate().success());
    assert_eq!(consumer(&cluster.nodes[1], 1).take(), "job");
}

#[test]
fn without_replicas_a_job_that_ends_during_a_restart_of_its_node_stays_finished() {
    let mut cluster = cluster(2, &["-msg-timeout=15m"]);
    cluster.nodes[0].post_ok("/pub?topic=t", b"job");
    let mut worker = consumer(&cluster.nodes[1], 5);
    let (id, ..) = worker.message();
    cluster.nodes[0].terminate();
    worker.command(&format!("FIN {id}"), None);
    cluster.nodes[0].launch();
    wait_until_finished(&cluster.nodes);
}

#[test]
fn a_message_that_stays_at_a_stopping_node_can_be_rejected_while_that_waits() {
    let cluster = cluster(2, &["-msg-timeout=15m", "-stop-wait=1h"]);
    cluster.nodes[0].post_ok("/pub?topic=t", b"job");
    let mut worker = consumer(&cluster.nodes[0], 5);
    let (id, ..) = worker.message();
    cluster.nodes[0].signal(Signal::TERM);
    eventually("it waits", || cluster.nodes[0].log().contains("waiting for running jobs"));
    assert_says(&cluster.nodes[1], "status", 0, "stopping");
    cluster.nodes[1].post_ok(&format!("/message/reject?topic=t&channel=c&id={id}"), b"");
    assert_eq!(cluster.nodes[0].get("/ready").status, 503);
}

#[test]
fn a_first_rate_limit_leaves_jobs_with_their_worker_although_its_legs_have_long_been_silent() {
    let cluster = cluster(3, &["-msg-timeout=15m"]);
    let mut worker = consumer(&cluster.nodes[0], 9);
    let ids = Vec::from_iter(cluster.nodes.iter().map(|node| {
        node.post_ok("/pub?topic=t", b"job");
        worker.message().0
    }));
    // After 5 s, a gateway ends a leg as soon as that is not needed.
    assert_eq!(worker.frame_or_silence(Duration::from_secs(6)), Frame::Silence);

    for node in &cluster.nodes {
        set_policy(node, "channel = \"c\"\nmax_rate = \"100/s\"");
    }
    let has_all = |node: &Nsqd| node.channel_stats("t", "c")["in_flight_count"] == 3;
    eventually("the home has the jobs", || cluster.nodes.iter().any(has_all));
    assert_eq!(worker.frame_or_silence(Duration::from_secs(1)), Frame::Silence);
    for id in ids {
        worker.command(&format!("FIN {id}"), None);
    }
    wait_until_finished(&cluster.nodes);
}

#[test]
fn a_job_that_has_moved_does_not_wait_for_its_deadline_if_its_gateway_crashes() {
    let mut cluster = with_job(&["-stop-wait=1h"]);
    let _worker = stop_with_running_job(&cluster);
    cluster.nodes[0].kill();
    assert_eq!(consumer(&cluster.nodes[1], 1).take(), "job");
}
