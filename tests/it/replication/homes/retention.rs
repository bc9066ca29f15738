//! Retained messages, and their replay, move with the home.

use std::time::Duration;

use super::{Homed, RETENTION, RULES, assert_delivers, home_among, is_repeat};
use crate::support::{
    Cluster, Frame, Nsqd, Trouble, assert_says, eventually, for_a_while, set_policy,
};

/// The messages that [`three_nodes`] has passed through.
const FIRST: [&str; 3] = ["through 0", "through 1", "through 2"];

fn three_nodes(flags: &[&str]) -> Homed {
    let mut homed = Homed::around(RETENTION, |policy| Nsqd::start(&[flags, &[policy]].concat()));
    homed.join(flags);
    homed.join(flags);
    homed
}

/// Drains the home until it has nothing left, and returns the next one.
fn move_home(homed: &Homed) -> usize {
    let home = homed.node(home_among(&homed.cluster, &[0, 1, 2]));
    home.post_ok("/drain", b"");
    eventually("it is drained", || home.get("/drain").json()["drained"] == true);
    assert!(home.get("/drain").json()["retained"].as_array().is_none_or(Vec::is_empty));
    home.post_ok("/undrain", b"");
    home_among(&homed.cluster, &[0, 1, 2])
}

#[test]
fn a_replay_delivers_each_message_once_and_in_order_however_often_the_home_has_moved() {
    for replicas in ["-replicas=1", "-replicas=2"] {
        let homed = three_nodes(&[replicas]);
        let mut all = FIRST.to_vec();
        for body in ["a", "b", "c"] {
            let home = homed.node(move_home(&homed));
            assert!(!is_repeat(home, body));
            assert_delivers(home, &[body]);
            all.push(body);
        }
        assert_says(homed.node(0), "seek t/c oldest", 0, "");
        assert_delivers(homed.node(0), &all);
    }
}

#[test]
fn a_replay_goes_on_at_the_next_home() {
    let homed = three_nodes(&[]);
    assert_says(homed.node(0), "seek t/c oldest", 0, "");
    let mut first = homed.node(0).consumer("t", "c", 1);
    let (id, _, body) = first.message();
    assert_eq!(body, FIRST[0]);
    first.command("RDY 0", None);
    first.command(&format!("FIN {id}"), None);
    homed.node(0).wait_for_stat("t", "c", "in_flight_count", 0);
    let home = homed.node(move_home(&homed));
    let mut consumer = home.consumer("t", "c", 1);
    assert_eq!([consumer.take(), consumer.take()], FIRST[1..]);
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(200)), Frame::Silence);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_write_that_fails_at_a_replica_does_not_end_the_retention() {
    let disk = Trouble::new("DISK_FULL");
    let flags = ["-replicas=2", "-takeover-after=1s"];
    let mut homed = Homed::around(RETENTION, |it| Nsqd::start(&[flags[0], flags[1], it]));
    homed.join(&flags);
    let replica = &mut homed.cluster.nodes[1];
    disk.give_to(replica);
    replica.restart();
    assert_says(homed.node(0), "status -wait", 0, "");

    disk.begin();
    let is_failing = || homed.node(1).get("/ping").status != 200;
    assert!(!is_repeat(homed.node(0), "last"));
    eventually("a write fails", is_failing);
    let preview = || homed.node(0).get("/channel/seek?topic=t&channel=c&to=oldest").json();
    for_a_while(Duration::from_secs(2), "the home retains them", || preview()["again"] == 2);
    disk.end();
    assert_says(homed.node(0), "status -wait", 0, "");

    homed.cluster.nodes[0].kill();
    home_among(&homed.cluster, &[1]);
    eventually("the replay", || {
        homed.node(1).post("/channel/seek?topic=t&channel=c&to=oldest", b"").json()["waiting"] == 3
    });
    assert_delivers(homed.node(1), &[FIRST[0], FIRST[1], "last"]);
}

#[test]
fn messages_that_replicas_have_retained_before_the_topic_had_a_home_move_with_it() {
    let cluster = Cluster::with(2, &["-replicas=2"]);
    let [first, second] = [&cluster.nodes[0], &cluster.nodes[1]];
    set_policy(first, "retention = \"1h\"");
    first.create_channel("t", "c");
    assert!(!is_repeat(first, "old"));
    assert_delivers(first, &["old"]);
    set_policy(first, "retention = \"1h\"\nonce = \"1m\"");
    home_among(&cluster, &[0, 1]);
    first.post_ok("/drain", b"");
    eventually("it is drained", || first.get("/drain").json()["drained"] == true);
    assert_says(second, "seek t/c oldest", 0, "");
    assert_delivers(second, &["old"]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_home_whose_disk_becomes_full_moves_with_its_retained_messages() {
    let disk = Trouble::new("DISK_FULL");
    let flags = ["-replicas=2", "-takeover-after=1h"];
    let mut homed = Homed::around(RETENTION, |it| disk.node_with(&[flags[0], flags[1], it]));
    homed.join(&flags);
    homed.node(0).create_channel("t", "ends-the-chapter");
    homed.node(0).post_ok("/channel/delete?topic=t&channel=ends-the-chapter", b"");
    assert_says(homed.node(0), "status -wait", 0, "");
    assert!(!is_repeat(homed.node(0), "held"));
    let mut consumer = homed.node(0).consumer("t", "c", 1);
    let (id, ..) = consumer.message();

    disk.begin();
    assert_eq!(homed.node(0).post("/pub?topic=t", b"refused").status, 503);
    consumer.command("RDY 0", None);
    consumer.command(&format!("FIN {id}"), None);
    home_among(&homed.cluster, &[1]);
    eventually("the replay", || {
        homed.node(1).post("/channel/seek?topic=t&channel=c&to=oldest", b"").json()["waiting"] == 3
    });
}

#[test]
fn messages_from_before_the_retention_move_with_the_home_and_are_replayed_in_order() {
    for finished in [1, 2] {
        let mut homed = Homed::with(1, &[]);
        assert!(!is_repeat(homed.node(0), "1") && !is_repeat(homed.node(0), "2"));
        set_policy(homed.node(0), &format!("{RULES}{RETENTION}"));
        assert!(!is_repeat(homed.node(0), "3"));
        let all = ["1", "2", "3"];
        let mut consumer = homed.node(0).consumer("t", "c", 1);
        for body in &all[..finished] {
            assert_eq!(consumer.take(), *body);
        }
        drop(consumer);
        homed.node(0).post_ok("/drain", b"");
        eventually("it is drained", || homed.node(0).get("/drain").json()["drained"] == true);
        assert!(homed.cluster.nodes[0].terminate().success());
        assert_delivers(homed.node(1), &all[finished..]);
        homed.node(1).post_ok("/channel/seek?topic=t&channel=c&to=oldest", b"");
        let mut consumer = homed.node(1).consumer("t", "c", 10);
        // What was finished before the policy is there only if no checkpoint has given it up.
        let bodies = std::iter::repeat_with(|| consumer.take());
        let bodies = bodies.skip_while(|body| body.starts_with("through"));
        assert_eq!(Vec::from_iter(bodies.take(all.len())), all);
        assert_eq!(consumer.frame_or_silence(Duration::from_millis(200)), Frame::Silence);
    }
}

#[test]
fn a_replay_that_begins_while_a_new_home_gathers_gets_the_messages_of_all_nodes() {
    let cluster = Cluster::with(2, &["-takeover-after=1h"]);
    set_policy(&cluster.nodes[0], "retention = '1h'");
    // The home must wait for the node whose consumer does not answer.
    let consumers = Vec::from_iter(cluster.nodes.iter().enumerate().map(|(index, node)| {
        node.create_channel("t", "c");
        assert!(!is_repeat(node, &index.to_string()));
        let mut consumer = node.consumer("t", "c", 1);
        consumer.message();
        consumer
    }));
    set_policy(&cluster.nodes[0], "retention = '1h'\nonce = '1m'");
    cluster.nodes[0].post_ok("/cluster/seek?topic=t&channel=c&to=oldest", b"");
    drop(consumers);
    let home = &cluster.nodes[home_among(&cluster, &[0, 1])];
    home.post_ok("/channel/create?topic=t&channel=new&from=oldest", b"");
    for channel in ["c", "new"] {
        home.wait_for_stat("t", channel, "depth", 2);
    }
}
