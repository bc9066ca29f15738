//! A node is removed as the manual says. Afterwards any one machine may be lost.

use std::collections::BTreeSet;

use crate::replication::replicas::{take_all_of_channel, wait_for_replicas};
use crate::support::{Cluster, Nsqd, assert_says, eventually, tool};

/// With this rate a repair takes seconds, so a drain that does not wait for it is too early.
const FLAGS: [&str; 4] =
    ["-replicas=2", "-takeover-after=1s", "-repair-after=1h", "-repair-rate=64KiB"];

fn has_replica(node: &Nsqd) -> bool {
    node.get("/replicas?topic=t").json()["chapters"].as_array().is_some_and(|it| !it.is_empty())
}

#[test]
fn two_nodes_with_the_replica_are_removed_in_turn_and_then_the_primary_is_lost() {
    let mut cluster = Cluster::with(4, &FLAGS);
    let (primary, others) = cluster.nodes.split_first_mut().expect("four nodes");
    wait_for_replicas(primary, "first");
    primary.create_channel("t", "c");
    let bodies = Vec::from_iter((0..100).map(|number| format!("{number:01000}")));
    primary.post_ok("/mpub?topic=t", bodies.join("\n").as_bytes());

    let mut staying = Vec::from_iter(others);
    for _ in 0..2 {
        let index = staying.iter().position(|node| has_replica(node)).expect("a replica");
        let leaving = staying.remove(index);
        assert_says(primary, &format!("drain -wait {}", leaving.http()), 0, "empty");
        leaving.kill();
    }
    primary.kill();
    take_all_of_channel("t", "c", &[staying[0]], BTreeSet::from_iter(bodies));
}

#[test]
fn a_drain_among_too_few_nodes_ends_with_a_warning() {
    let cluster = Cluster::with(2, &FLAGS);
    let [leaving, staying] = &cluster.nodes[..] else { panic!("two nodes") };
    leaving.create_channel("t", "c");
    wait_for_replicas(leaving, "t");
    let words = format!("drain -wait {}", leaving.http());
    assert_says(staying, &words, 0, "1 node remains for a replication factor of 2");
}

#[test]
fn a_node_that_dies_during_its_drain_is_no_success() {
    let cluster = Cluster::of(2);
    let [leaving, staying] = &cluster.nodes[..] else { panic!("two nodes") };
    leaving.create_channel("t", "c");
    leaving.post_ok("/pub?topic=t", b"held");
    let mut worker = leaving.consumer("t", "c", 1);
    worker.message();

    let words = format!("drain -wait -exit-when-empty {}", leaving.http());
    let (code, said) = std::thread::scope(|scope| {
        let command = scope.spawn(|| tool(staying, &words));
        eventually("the command waits", || {
            let log = leaving.log();
            log.split_once("POST /drain").is_some_and(|(_, rest)| rest.contains("GET /drain"))
        });
        leaving.signal(rustix::process::Signal::KILL);
        command.join().expect("the command ends")
    });
    assert!(code == Some(1) && said.contains("keep its disk"), "{code:?}: {said}");
}

#[test]
fn a_drain_names_a_stopped_node_that_it_waits_for_and_ends_when_that_is_forgotten() {
    let mut cluster = Cluster::with(3, &FLAGS);
    let [leaving, staying, stopped] = &mut cluster.nodes[..] else { panic!("three nodes") };
    leaving.create_channel("t", "c");
    wait_for_replicas(leaving, "t");
    assert_says(staying, "status -wait", 0, "3 nodes");
    let name = stopped.http();
    stopped.terminate();

    leaving.post_ok("/drain", b"");
    eventually("the drain names the node", || leaving.get("/drain").text().contains(&name));
    assert_eq!(leaving.get("/drain").json()["drained"], false);
    assert_says(staying, &format!("members forget -yes {name}"), 0, "forgotten by 2 nodes");
    assert_says(staying, &format!("drain -wait {}", leaving.http()), 0, "empty");
}

#[test]
fn a_node_returns_with_an_empty_disk_and_then_the_other_one_is_lost() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-takeover-after=1h", "-repair-after=1h"]);
    let [other, wiped] = &mut cluster.nodes[..] else { panic!("two nodes") };
    wait_for_replicas(wiped, "first");
    wiped.create_channel("t", "c");
    wiped.post_ok("/pub?topic=t", b"kept");
    wiped.kill();
    std::fs::remove_dir_all(wiped.data_path()).expect("the disk is wiped");
    std::fs::create_dir(wiped.data_path()).expect("an empty data path");
    wiped.launch();
    assert_says(other, "status -wait", 0, "2 nodes");

    let name = other.http();
    other.kill();
    eventually("it can be forgotten", || {
        tool(wiped, &format!("members forget -yes {name}")).0 == Some(0)
    });
    take_all_of_channel("t", "c", &[wiped], ["kept".to_owned()].into());
}

#[test]
fn the_wait_does_not_end_at_a_node_that_has_not_found_its_cluster() {
    let alone = Nsqd::start(&["-replicas=2", "-min-replicas=2"]);
    eventually("it knows that it is alone", || tool(&alone, "status").1.contains("alone"));
    assert_says(&alone, "status -wait -timeout=1ms", 1, "A node is alone");
}

#[test]
fn the_wait_ends_at_once_if_its_secret_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[[client]]\nsecret = \"s\"\nhttp = [\"admin\"]\n").unwrap();
    let node = Nsqd::start(&["-http-auth", &format!("-auth-file={}", file.path().display())]);
    assert_says(&node, "status -wait", 1, "UNAUTHORIZED");
}

#[test]
fn a_backup_fails_while_an_expected_node_is_stopped() {
    let mut cluster = Cluster::with(2, &FLAGS);
    let [running, stopped] = &mut cluster.nodes[..] else { panic!("two nodes") };
    wait_for_replicas(running, "t");
    stopped.terminate();
    let failure = format!("{} is stopped", stopped.http());
    eventually("the backup names it", || {
        let (code, said) = tool(running, "backup");
        code == Some(1) && said.contains(&failure)
    });
}

#[test]
fn old_replicas_are_a_trouble_and_hold_up_a_drain_until_they_are_delivered() {
    let mut cluster = Cluster::with(2, &FLAGS);
    let [old, wiped] = &mut cluster.nodes[..] else { panic!("two nodes") };
    wait_for_replicas(old, "first");
    old.create_channel("t", "c");
    old.post_ok("/pub?topic=t", b"kept");
    eventually("it has saved the address by which a new node replaces the other one", || {
        let saved = std::fs::read_to_string(old.data_path().join("expected-nodes"));
        saved.is_ok_and(|text| text.contains(&wiped.http()))
    });
    old.kill();
    wiped.kill();
    std::fs::write(old.data_path().join("last-alive"), "1").expect("it last ran in 1970");
    std::fs::remove_dir_all(wiped.data_path()).expect("the disk is wiped");
    std::fs::create_dir(wiped.data_path()).expect("an empty data path");
    old.launch();
    wiped.launch();

    eventually("status names them", || tool(wiped, "status").1.contains("in old replicas"));
    assert_says(old, "status -wait -timeout=1ms", 1, "holds messages back");
    let drain = old.post("/drain", b"");
    assert!(drain.text().contains("in old replicas"), "{}", drain.text());

    let id = old.get("/health/report").json()["node"].as_str().expect("an id").to_owned();
    old.post_ok(&format!("/replicas/serve?node={id}"), b"");
    assert_says(wiped, &format!("drain -wait {}", old.http()), 0, "empty");
    old.kill();
    take_all_of_channel("t", "c", &[wiped], BTreeSet::from(["kept".to_owned()]));
}
