//! What holds while a topic gets its home, and while that moves or is lost.

use std::time::{Duration, Instant};

use super::{Homed, RULES, assert_delivers, home_among, is_home, is_repeat};
use crate::support::{
    Cluster, Frame, Nsqd, assert_says, eventually, eventually_ok, set_policy, tool,
};

const WARNING: &str = "WARNING: in_order and once do not cover a node out of reach topic=t";

#[test]
fn the_id_of_a_finished_message_survives_the_death_of_its_home() {
    let mut homed = Homed::with(2, &["-replicas=2", "-takeover-after=2s"]);
    homed.wait_for_replicas();
    homed.pass(1, "finished");
    homed.cluster.nodes[0].kill();
    home_among(&homed.cluster, &[1, 2]);
    assert!(is_repeat(homed.node(1), "finished") && is_repeat(homed.node(2), "finished"));
    assert!(!is_repeat(homed.node(2), "new"));
}

#[test]
fn a_backlog_and_its_ids_move_on_with_each_stop_of_a_rolling_restart() {
    // Without a drain, a stop gives up the handover after a few seconds.
    let mut homed = Homed::with(2, &["-drain-on-stop=1h"]);
    let bodies = ["a", "b", "c"];
    for body in bodies {
        let home = home_among(&homed.cluster, &[0, 1, 2]);
        let other = (home + 1) % 3;
        assert!(!is_repeat(homed.node(other), body));
        assert!(homed.cluster.nodes[home].terminate().success());
        assert!(is_repeat(homed.node(other), body) && is_repeat(homed.node(other), "a"));
        let seed = homed.node(other).gossip();
        homed.cluster.nodes[home].set_seeds(vec![seed]);

        homed.cluster.nodes[home].launch();
        homed.cluster.wait_until_known(&[0, 1, 2]);
        assert!(is_repeat(homed.node(home), body));
    }
    assert_delivers(homed.node(0), &bodies);
    assert!(homed.cluster.nodes.iter().all(|node| !node.log().contains(WARNING)));
}

#[test]
fn a_home_that_is_back_in_time_goes_on_with_its_messages_and_ids() {
    let mut homed = Homed::with(1, &["-takeover-after=1h"]);
    assert!(!is_repeat(homed.node(1), "first"));
    homed.cluster.nodes[0].kill();
    homed.cluster.nodes[0].launch();
    homed.cluster.wait_until_known(&[0, 1]);
    assert!(is_repeat(homed.node(0), "first") && is_home(homed.node(0)));
    assert!(!homed.node(1).log().contains(WARNING));
}

#[test]
fn the_operator_is_told_of_a_node_out_of_reach_and_of_its_late_messages() {
    let mut homed = Homed::with(1, &["-takeover-after=2s"]);
    assert!(!is_repeat(homed.node(1), "late"));
    homed.cluster.nodes[0].kill();
    home_among(&homed.cluster, &[1]);
    assert!(!is_repeat(homed.node(1), "early"));
    assert_delivers(homed.node(1), &["early"]);
    assert!(homed.node(1).log().contains(WARNING));
    assert_says(homed.node(1), "status", 1, "t: The topic is being delivered without");

    // It may have been killed before it has saved the address of the other node.
    let seed = homed.node(1).gossip();
    homed.cluster.nodes[0].set_seeds(vec![seed]);
    homed.cluster.nodes[0].launch();
    let mut consumer = homed.node(0).consumer("t", "c", 1);
    // What was finished just before the crash may come again.
    while consumer.take() != "late" {}
    assert!(is_repeat(homed.node(1), "late"));
    let metrics = homed.node(1).get("/metrics").text();
    let late = metrics.lines().find_map(|it| it.strip_prefix("grapevine_late_messages_total "));
    assert!(late.is_some_and(|count| count != "0"), "{late:?}");
    eventually("all is well", || tool(homed.node(1), "status").0 == Some(0));
}

#[test]
fn a_new_policy_brings_all_backlogs_to_one_node_and_scope_node_ends_that() {
    let cluster = Cluster::of(3);
    let depths = || [0, 1, 2].map(|it| cluster.nodes[it].channel_stats("t", "c")["depth"].clone());
    for (node, body) in cluster.nodes.iter().zip(["a", "b", "c"]) {
        node.create_channel("t", "c");
        assert!(!is_repeat(node, body));
    }
    set_policy(&cluster.nodes[0], RULES);
    eventually("one node has all messages", || depths().contains(&3.into()));
    let home = &cluster.nodes[home_among(&cluster, &[0, 1, 2])];
    // Otherwise the lack of a consumer is a trouble.
    home.post_ok("/channel/pause?topic=t&channel=c", b"");
    eventually_ok("the status names the home", || match tool(&cluster.nodes[0], "status") {
        (Some(0), text) if text.contains(&format!("t      {}", home.http())) => Ok(()),
        (_, text) => Err(text),
    });
    home.post_ok("/channel/unpause?topic=t&channel=c", b"");
    assert!(!is_repeat(&cluster.nodes[1], "d") && is_repeat(&cluster.nodes[2], "d"));

    set_policy(home, &format!("scope = 'node'\n{RULES}"));
    let mut number = 0;
    eventually("each node stores its own messages", || {
        number += 1;
        cluster.nodes.iter().all(|node| !is_repeat(node, &number.to_string()))
    });
    assert!(!cluster.nodes.iter().any(is_home));
}

#[test]
fn a_deletion_at_another_node_does_not_hold_back_what_the_home_hands_over() {
    for replicas in ["-replicas=1", "-replicas=2"] {
        let mut homed = Homed::with(1, &[replicas]);
        assert!(!is_repeat(homed.node(0), "kept"));
        homed.node(1).post_ok("/topic/delete?topic=t", b"");
        assert!(homed.cluster.nodes[0].terminate().success());
        homed.node(1).wait_for_stat("t", "c", "depth", 1);
        assert_delivers(homed.node(1), &["kept"]);
    }
}

#[test]
fn a_pause_at_any_node_holds_at_the_home_and_at_its_successor() {
    let mut homed = Homed::with(1, &[]);
    let becomes = |node: &Nsqd, is_paused: bool| {
        eventually("the pause", || node.channel_stats("t", "c")["paused"] == is_paused);
    };
    homed.node(1).post_ok("/channel/pause?topic=t&channel=c", b"");
    becomes(homed.node(0), true);
    homed.node(0).post_ok("/channel/unpause?topic=t&channel=c", b"");
    becomes(homed.node(1), false);
    homed.node(0).post_ok("/channel/pause?topic=t&channel=c", b"");
    assert!(!is_repeat(homed.node(1), "waits"));
    assert!(homed.cluster.nodes[0].terminate().success());
    homed.node(1).wait_for_stat("t", "c", "depth", 1);
    assert!(is_repeat(homed.node(1), "waits"));
    assert_delivers(homed.node(1), &[]);
    homed.node(1).post_ok("/channel/unpause?topic=t&channel=c", b"");
    assert_delivers(homed.node(1), &["waits"]);
}

#[test]
fn a_node_that_starts_alone_waits_only_once_for_the_last_home() {
    let time_limit = Duration::from_secs(15);
    let mut homed = Homed::with(1, &["-takeover-after=15s", "-init-grace=0s"]);
    assert!(homed.cluster.nodes[1].terminate().success());
    assert!(homed.cluster.nodes[0].terminate().success());
    homed.cluster.nodes[1].launch();
    let launched = Instant::now();
    eventually("it stores", || homed.node(1).post("/pub?topic=t", b"first").status == 200);
    let took = launched.elapsed();
    assert!(took < 2 * time_limit - Duration::from_secs(1), "{took:?}");
}

#[test]
fn late_messages_of_a_home_that_had_just_restarted_come_before_newer_ones() {
    let mut homed = Homed::with(1, &["-takeover-after=2s"]);
    let seed = homed.node(1).gossip();
    homed.cluster.nodes[0].set_seeds(vec![seed]);
    homed.cluster.nodes[0].kill();
    homed.cluster.nodes[0].launch();
    let home = home_among(&homed.cluster, &[0, 1]);
    assert!(!is_repeat(homed.node(1 - home), "first"));
    homed.cluster.nodes[home].kill();
    home_among(&homed.cluster, &[1 - home]);
    assert!(!is_repeat(homed.node(1 - home), "second"));
    homed.cluster.nodes[home].launch();
    assert_says(homed.node(home), "status -wait", 0, "");
    eventually("the late message is there", || is_repeat(homed.node(home), "first"));
    let mut consumer = homed.node(home).consumer("t", "c", 1);
    // What was finished just before the crash may come again.
    let mut bodies = std::iter::repeat_with(|| consumer.take());
    assert_eq!(bodies.find(|it| !it.starts_with("through")).as_deref(), Some("first"));
}

#[test]
fn a_home_that_drains_moves_at_once_and_a_running_job_keeps_its_key() {
    let homed = Homed::with(1, &["-takeover-after=1s"]);
    assert!(!is_repeat(homed.node(1), "long") && !is_repeat(homed.node(1), "next"));
    let mut consumer = homed.node(1).consumer("t", "c", 2);
    let (id, _, _) = consumer.message();
    homed.node(0).post_ok("/drain", b"");
    assert_eq!(consumer.frame_or_silence(Duration::from_secs(3)), Frame::Silence);
    home_among(&homed.cluster, &[1]);
    assert!(!is_repeat(homed.node(1), "meanwhile"));
    consumer.command(&format!("FIN {id}"), None);
    assert_eq!([consumer.take(), consumer.take()], ["next", "meanwhile"]);
    assert!(is_home(homed.node(1)));
}

#[test]
fn a_home_that_stops_moves_at_once_and_a_running_job_keeps_its_key() {
    let mut homed = Homed::with(1, &["-replicas=2"]);
    assert!(!is_repeat(homed.node(1), "long") && !is_repeat(homed.node(1), "next"));
    let mut consumer = homed.node(1).consumer("t", "c", 2);
    let (id, _, _) = consumer.message();
    homed.cluster.nodes[0].signal(rustix::process::Signal::TERM);
    assert_eq!(consumer.frame_or_silence(Duration::from_secs(5)), Frame::Silence);
    home_among(&homed.cluster, &[1]);
    assert!(!is_repeat(homed.node(1), "meanwhile"));
    consumer.command(&format!("FIN {id}"), None);
    assert_eq!([consumer.take(), consumer.take()], ["next", "meanwhile"]);
    assert!(homed.cluster.nodes[0].wait().success());
}

#[test]
fn a_job_comes_again_with_its_attempts_if_its_worker_is_lost_after_a_move() {
    for replicas in ["-replicas=1", "-replicas=2"] {
        let mut homed = Homed::with(1, &[replicas]);
        assert!(!is_repeat(homed.node(1), "held"));
        let mut first = homed.node(1).consumer("t", "c", 1);
        assert_eq!(first.message().1, 1);
        first.command("RDY 0", None);
        assert!(homed.cluster.nodes[0].terminate().success());
        drop(first);
        let (_, attempts, body) = homed.node(1).consumer("t", "c", 1).message();
        assert_eq!((attempts, body.as_str()), (2, "held"), "{replicas}");
    }
}

#[test]
fn a_home_gets_the_channel_that_another_home_has_created_while_they_were_apart() {
    let mut homed = Homed::with(1, &["-takeover-after=1s"]);
    let file = homed.node(1).data_path().join("homes");
    eventually("the node will know which member it misses", || {
        std::fs::read(&file).is_ok_and(|it| String::from_utf8_lossy(&it).contains("+members "))
    });
    homed.cluster.nodes[1].kill();
    homed.node(0).create_channel("t", "new");
    homed.cluster.nodes[0].kill();
    homed.cluster.nodes[1].launch();
    home_among(&homed.cluster, &[1]);
    assert!(!is_repeat(homed.node(1), "alone"));

    homed.cluster.nodes[0].launch();
    homed.cluster.wait_until_known(&[0, 1]);
    eventually("the home has the channel", || {
        let home = homed.node(home_among(&homed.cluster, &[0, 1]));
        let stats = home.get("/stats?format=json&topic=t&channel=new").json();
        stats["topics"][0]["channels"][0]["channel_name"] == "new"
    });
}
