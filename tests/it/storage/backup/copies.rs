//! A restored or cloned node does no harm to the cluster that it is from.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::archives::{fetch, restore};
use super::{REPLICAS, cluster, publish, take_all};
use crate::support::{Nsqd, RawClient, TestCluster, eventually, repeat_during};

/// A node that has not started yet, on another machine.
fn copy_of(archive: &Path, seeds: &[Nsqd], flags: &[&str]) -> Nsqd {
    let mut copy = Nsqd::prepare(&REPLICAS);
    copy.set_seeds(seeds.iter().map(Nsqd::gossip).collect());
    assert_eq!(restore(archive, &copy, flags).code, Some(0));
    copy
}

#[track_caller]
fn assert_gives_up(copy: &mut Nsqd) {
    assert_eq!(copy.wait().code(), Some(1));
    assert!(copy.log().contains("this data path is a copy of the node"), "{}", copy.log());
}

/// The members that a node sees, with their epochs and addresses.
fn members(node: &Nsqd) -> BTreeSet<String> {
    let view = node.get("/members").json();
    let members = view["members"].as_array().expect("a list").iter();
    members.map(|it| format!("{} {}", it["epoch"], it["gossip_address"])).collect()
}

#[test]
fn twenty_drills_cost_a_busy_cluster_no_message_and_no_node() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = &cluster(&REPLICAS).nodes;
    let mut bodies = publish(&nodes[0], "before", 10);
    let has_peers = |node: &Nsqd| node.data_path().join("gossip.peers").exists();
    eventually("the nodes remember each other", || nodes.iter().all(has_peers));
    let archives = fetch(nodes, folder.path());
    let before = members(&nodes[1]);

    let work = || bodies.extend(publish(&nodes[bodies.len() % 3], &bodies.len().to_string(), 1));
    repeat_during(work, || {
        for drill in 0..20 {
            let seeds = if drill % 2 == 0 { &nodes[..] } else { &[] };
            let mut copy = copy_of(&archives[drill % 3], seeds, &[]);
            if drill >= 10 {
                // A clone of the disk does not say that it is a copy.
                fs::remove_file(copy.data_path().join("backup.json")).unwrap();
            }
            copy.launch_without_waiting();
            assert_gives_up(&mut copy);
            assert!(!copy.log().contains("TCP: listening"));
        }
    });
    assert!(nodes.iter().all(|node| members(node) == before));
    eventually("it is logged", || nodes[0].log().contains("cloned node has given up"));
    take_all(nodes, bodies);
}

#[test]
fn a_copy_gives_up_when_it_reaches_its_cluster_later() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = &cluster(&REPLICAS).nodes;
    let mut copy = copy_of(&fetch(nodes, folder.path())[0], &nodes[1..], &[]);
    nodes.iter().for_each(Nsqd::freeze);
    copy.launch();
    nodes.iter().for_each(Nsqd::thaw);
    assert_gives_up(&mut copy);
    assert!(!copy.log().contains("member up"), "{}", copy.log());
}

#[test]
fn a_copy_replaces_a_dead_node_but_gives_way_when_that_returns() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = cluster(&REPLICAS);
    let nodes = &mut cluster.nodes;
    let mut bodies = publish(&nodes[2], "before", 10);
    let mut copy = copy_of(&fetch(nodes, folder.path())[2], nodes, &[]);
    bodies.extend(publish(&nodes[2], "after", 10));
    nodes[2].kill();
    copy.launch();
    eventually("the copy joins", || nodes[0].get("/members").text().contains(&copy.gossip()));
    let origin = copy.data_path().join("gossip.address");
    eventually("it settles", || fs::read_to_string(&origin).unwrap().contains(&copy.gossip()));
    copy.kill();
    copy.launch();

    nodes[2].launch();
    assert_gives_up(&mut copy);
    let reports = |node: &Nsqd| node.get("/health/troubles").text().contains("has given up");
    eventually("it is reported", || nodes.iter().any(reports));
    // A supervisor starts it again.
    copy.launch_without_waiting();
    assert_gives_up(&mut copy);
    cluster.wait_until_known(&[0, 1, 2]);
    take_all(&cluster.nodes, bodies);
}

#[test]
fn separate_copies_deliver_all_messages_and_leave_them_to_production_too() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = &cluster(&REPLICAS).nodes;
    let of_first = publish(&nodes[0], "first", 20);
    let bodies = [of_first.clone(), publish(&nodes[2], "third", 20)].concat();
    let archives = fetch(nodes, folder.path());
    let before = members(&nodes[1]);

    let drill = TestCluster::start(&["-restore", folder.path().to_str().unwrap()]);
    let mut worker = RawClient::v2(&drill.address(1, "gateway_tcp"));
    worker.command("SUB t c", None);
    worker.expect_ok();
    worker.command("RDY 10", None);
    let mut missing = BTreeSet::from_iter(bodies.clone());
    while !missing.is_empty() {
        missing.remove(&worker.take());
    }

    // Even the seeds of production do not let this one in.
    let mut staging = copy_of(&archives[0], nodes, &["-separate"]);
    staging.launch();
    take_all(std::slice::from_ref(&staging), of_first);
    assert!(nodes.iter().all(|node| members(node) == before));
    take_all(nodes, bodies);
}
