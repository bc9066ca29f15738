//! `-safety`: one setting for a single node and for a cluster.

use crate::support::{Cluster, Nsqd, assert_says, eventually, refusal, request, tool};

const MACHINE: &str = "-safety=machine";

fn is_refused(node: &Nsqd) -> bool {
    node.post("/pub?topic=new", b"alone").text().contains("NOT_ENOUGH_REPLICAS")
}

#[test]
fn a_single_node_is_well_and_its_backlog_gets_replicas_when_another_joins() {
    let first = Nsqd::start(&[MACHINE]);
    assert_says(&first, "status", 0, "survive a crash, but not the loss of a machine");
    first.create_channel("t", "c");
    first.post_ok("/pub?topic=t", b"early");
    eventually("it is counted", || {
        tool(&first, "status").1.contains("1 unfinished message is stored on only")
    });

    let mut second = Nsqd::prepare(&[MACHINE]);
    second.set_seeds(vec![first.gossip()]);
    second.launch();
    let survives = "survive the loss of one machine. Every unfinished message is stored on";
    eventually("it has a replica", || tool(&second, "status").1.contains(survives));
    assert_says(&second, "status -wait", 0, "has only two nodes");
}

#[test]
fn nobody_acknowledges_alone_after_a_crash_or_before_it_has_reached_its_seed() {
    let mut cluster = Cluster::with(2, &[MACHINE]);
    cluster.nodes[0].post_ok("/pub?topic=t", b"on both");
    cluster.nodes[1].kill();
    let mut new = Nsqd::prepare(&[MACHINE, "-init-grace=100ms"]);
    new.set_seeds(vec![cluster.nodes[1].gossip()]);
    new.launch();
    for node in [&cluster.nodes[0], &new] {
        assert!(is_refused(node));
    }
    let refused = "New messages are refused until more nodes can store them. 1 unfinished message";
    eventually("it is said", || tool(&cluster.nodes[0], "status").1.contains(refused));
}

#[test]
fn the_cluster_shrinks_when_a_drained_node_has_stopped_and_not_before() {
    let mut cluster = Cluster::with(2, &[MACHINE, "-drain-on-stop=5s"]);
    cluster.nodes[0].create_channel("t", "c");
    cluster.nodes[0].post_ok("/pub?topic=t", b"on both");
    let drain = format!("drain -wait {}", cluster.nodes[1].http());
    assert_says(&cluster.nodes[0], &drain, 0, "until this node has stopped");
    assert!(is_refused(&cluster.nodes[0]));

    cluster.nodes[1].terminate();
    eventually("the other node knows of the stop", || !is_refused(&cluster.nodes[0]));
    let counted = "2 unfinished messages are stored on only";
    eventually("both are counted", || tool(&cluster.nodes[0], "status").1.contains(counted));
}

#[test]
fn a_stop_with_a_drain_does_not_let_the_last_node_acknowledge_alone() {
    let mut cluster = Cluster::with(2, &[MACHINE, "-drain-on-stop=5s"]);
    cluster.nodes[0].post_ok("/pub?topic=t", b"on both");
    cluster.nodes[1].terminate();
    assert!(is_refused(&cluster.nodes[0]));
}

#[test]
fn a_backlog_without_replicas_is_on_one_disk_also_after_it_has_moved() {
    let cluster = Cluster::with(2, &[]);
    cluster.nodes[1].post_ok("/pub?topic=t", b"moves");
    assert_says(&cluster.nodes[0], &format!("drain -wait {}", cluster.nodes[1].http()), 0, "");
    let counted = "1 unfinished message is stored on only";
    eventually("it is counted", || tool(&cluster.nodes[0], "status").1.contains(counted));
}

#[test]
fn a_contradiction_is_refused_with_both_names() {
    let said = refusal(&["-safety=power", "-durability=os"]);
    assert!(said.contains("--durability=os contradicts --safety=power"), "{said}");

    let node = Nsqd::start(&[MACHINE]);
    let policy = b"[[policy]]\ntopic = \"t\"\nreplicas = 1\n";
    let answer = request(&node.http(), "PUT", "/config/policy", &[], policy).expect("an answer");
    assert!(answer.text().contains("replicas = 1 contradicts safety"), "{}", answer.text());
}

#[test]
fn nodes_with_different_values_are_a_trouble() {
    let first = Nsqd::start(&[MACHINE]);
    let mut second = Nsqd::prepare(&["-safety=power"]);
    second.set_seeds(vec![first.gossip()]);
    second.launch();
    eventually("it is named", || tool(&first, "status").1.contains("safety is machine on"));
}
