//! The first line of `grapevine status` and the admin's first page name the cause of a trouble.
//!
//! `cargo test --test it troubles:: -- --nocapture` shows how soon. `cluster/partition.rs` has the
//! network partition.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::partition::in_own_network;
use crate::support::{
    Cluster, Nsqd, Trouble, assert_says, command, command_of, eventually, eventually_ok,
    for_a_while, put_pipe, repeat_during, set_policy, tool,
};

/// Waits until `node` names a trouble of this `kind` with all these `words`. `meanwhile` keeps the
/// trouble going.
#[track_caller]
fn named_while(node: &Nsqd, kind: &str, words: &[&str], meanwhile: impl FnMut() + Send) {
    repeat_during(meanwhile, || named(node, kind, words));
}

/// The same for a trouble that lasts by itself.
#[track_caller]
fn named(node: &Nsqd, kind: &str, words: &[&str]) {
    let started = Instant::now();
    let line = eventually_ok(kind, || {
        let (code, text) = tool(node, "status");
        let line = text.lines().next().unwrap_or_default().to_owned();
        let page = node.get("/admin").text();
        let probe = node.get("/health/cluster");
        let is_said = words.iter().all(|word| line.contains(word) && page.contains(word));
        let is_first = probe.status == 503 && probe.json()["troubles"][0]["kind"] == kind;
        if code == Some(1) && is_said && is_first { Ok(line) } else { Err(text + &probe.text()) }
    });
    eprintln!("{:.1?}: {line}", started.elapsed());
}

fn with_channel() -> Nsqd {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node
}

#[test]
fn a_node_without_a_consumer_is_named() {
    let cluster = Cluster::of(2);
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    assert_eq!(first.get("/health/cluster").json()["well"], true);
    second.create_channel("t", "c");
    second.post_ok("/mpub?topic=t", b"1\n2\n3");
    named(first, "no_consumer", &[&format!("t/c: 3 messages are waiting on {}, ", second.http())]);
    let metric = r#"grapevine_troubles{kind="no_consumer",topic="t",channel="c"} 1"#;
    assert!(second.get("/metrics").text().contains(metric));
}

#[test]
fn a_slow_consumer_is_named() {
    let node = with_channel();
    let mut consumer = node.consumer("t", "c", 1);
    named_while(&node, "slow", &["and their number grows by ", "Consumers finish "], || {
        node.post_ok("/mpub?topic=t", &b"x\n".repeat(20));
        consumer.take();
    });
}

#[test]
fn a_dead_node_is_named_with_its_backlog_and_can_be_forgotten() {
    let mut cluster = Cluster::of(2);
    let dead = cluster.nodes[1].http();
    cluster.nodes[1].post_ok("/mpub?topic=t", b"1\n2\n3");
    eventually_ok("the other node knows the backlog", || {
        let report = cluster.nodes[0].get("/health/report").json();
        let is_told = report["neighbours"][0]["backlog"]["only_here"] == 3;
        if is_told { Ok(()) } else { Err(report.to_string()) }
    });
    cluster.nodes[1].kill();
    let node = &cluster.nodes[0];
    let (_, at_once) = tool(node, "status");
    let stranded = "3 messages are stored only there";
    assert!(at_once.starts_with(&dead) && at_once.contains(stranded), "{at_once}");
    named(node, "down", &[&format!("{dead} has been down since "), stranded]);
    let (code, refusal) = tool(node, &format!("members forget {dead}"));
    assert!(code == Some(1) && refusal.contains("3 messages are stored only on"), "{refusal}");
    assert_eq!(tool(node, &format!("members forget -yes {dead}")).0, Some(0));
    assert!(tool(node, "status").1.starts_with("The cluster has 1 node, all well"));
}

/// The trouble of this kind, which may be a notice; `Null` without one.
fn trouble(node: &Nsqd, kind: &str) -> Value {
    let health = node.get("/health/cluster").json();
    let mut all = health["troubles"].as_array().into_iter().flatten();
    all.find(|it| it["kind"] == kind).cloned().unwrap_or_default()
}

#[test]
fn the_messages_of_a_stopped_node_are_named_until_it_is_back_or_forgotten() {
    let mut cluster = Cluster::of(2);
    let [first, second] = &mut cluster.nodes[..] else { panic!("two nodes") };
    second.create_channel("t", "c");
    second.post_ok("/pub?topic=lost%23ephemeral", b"ends with the process");
    for messages in [3, 6] {
        second.post_ok("/mpub?topic=t", b"1\n2\n3");
        assert!(second.terminate().success());
        eventually("it is named", || trouble(first, "restart")["messages"] == messages);
        if messages == 3 {
            second.launch();
            eventually("it is back", || trouble(first, "restart").is_null());
        }
    }
    first.restart();
    assert_says(first, "status", 0, "It has 6 messages that no other node has");
    let forget = format!("members forget {} -yes", second.http());
    assert_says(first, &forget, 0, "6 messages are stored only on");
    assert!(trouble(first, "restart").is_null() && trouble(first, "stopped").is_null());
}

#[test]
fn a_node_with_messages_waits_for_a_slow_one_to_hear_of_its_stop() {
    let mut cluster = Cluster::of(2);
    let [slow, stopping] = &mut cluster.nodes[..] else { panic!("two nodes") };
    stopping.post_ok("/pub?topic=t", b"stays");
    slow.freeze();
    stopping.signal(Signal::TERM);
    eventually("its files are written", || stopping.log().contains("is written"));
    for_a_while(Duration::from_millis(500), "it waits", || stopping.is_running());
    slow.thaw();
    eventually("it is named", || trouble(slow, "restart")["messages"] == 1);
}

#[test]
fn a_node_that_stops_passes_on_what_it_knows_of_other_stops() {
    let mut cluster = Cluster::of(2);
    let [recipient, stopped] = &mut cluster.nodes[..] else { panic!("two nodes") };
    stopped.post_ok("/pub?topic=t", b"stays");
    assert!(stopped.terminate().success());
    let new = Nsqd::start(&[&format!("-gossip-seed-address={}", recipient.gossip())]);
    eventually("they meet", || recipient.get("/nodes").json()["producers"][1].is_object());
    assert!(recipient.terminate().success());
    eventually("it is named", || trouble(&new, "restart")["messages"] == 1);
}

#[test]
fn the_messages_of_a_dead_node_are_still_named_after_a_restart_of_the_other() {
    let mut cluster = Cluster::of(2);
    let [first, dead] = &mut cluster.nodes[..] else { panic!("two nodes") };
    dead.post_ok("/mpub?topic=t", b"1\n2\n3");
    let report = |node: &Nsqd| node.get("/health/report").json();
    eventually("the backlog is known", || {
        report(first)["neighbours"][0]["backlog"]["only_here"] == 3
    });
    dead.kill();
    eventually("the death is noted", || report(first)["stops"][0].is_object());
    first.restart();
    named(first, "stopped", &[&dead.http(), "3 messages"]);
}

#[test]
fn a_node_that_loads_its_topics_is_not_taken_for_a_lookup() {
    let mut cluster = Cluster::of(2);
    let [first, slow] = &mut cluster.nodes[..] else { panic!("two nodes") };
    slow.post_ok("/pub?topic=t", b"stays");
    assert!(slow.terminate().success());
    put_pipe(&slow.data_path().join("format"));
    slow.launch_without_waiting();
    eventually("it is starting", || trouble(first, "starting")["nodes"][0] == slow.http());
    assert_eq!(first.get("/health/report").json()["stops"][0]["stage"], "ended");
}

#[test]
fn a_node_that_keeps_crashing_is_named() {
    let mut node = Nsqd::start(&[]);
    for _ in 0..4 {
        assert_says(&node, "status", 0, "all well");
        node.kill();
        node.launch();
    }
    named(&node, "crashes", &["has crashed or was killed 4 times"]);
}

#[test]
fn messages_that_expire_are_named() {
    let node = with_channel();
    set_policy(&node, "message_ttl = '1s'");
    named_while(&node, "expiring", &["t/c: Messages expire"], || {
        node.post_ok("/pub?topic=t", b"x");
    });
    assert_says(&node, "status", 1, "\n  Add consumers, or raise message_ttl");
}

#[test]
fn a_node_with_fewer_replicas_than_the_others_is_named() {
    let cluster = Cluster::with(2, &["-replicas=2"]);
    let first = &cluster.nodes[0];
    let forgotten = Nsqd::start(&[&format!("-gossip-seed-address={}", first.gossip())]);
    first.create_channel("t", "c");
    forgotten.create_channel("t", "c");
    named(first, "replicas_differ", &[&format!("{}: Messages of 1 topic", forgotten.http())]);
}

#[test]
fn a_restart_of_a_node_with_replicas_is_no_trouble() {
    let mut cluster = Cluster::with(2, &["-replicas=2"]);
    let [first, second] = &mut cluster.nodes[..] else { panic!("two nodes") };
    first.create_channel("t", "c");
    first.post_ok("/pub?topic=t&defer=600000", b"waits");
    eventually("all is well", || tool(first, "status").0 == Some(0));
    assert!(second.terminate().success());
    eventually("the missing replica is a notice", || {
        let health = first.get("/health/cluster");
        assert_eq!(health.status, 200, "{}", health.text());
        health.text().contains("1 message has fewer replicas")
    });
}

#[test]
fn a_worker_that_polls_is_no_trouble() {
    let node = with_channel();
    node.post_ok("/message/take?topic=t&channel=c&wait=0s", b"");
    node.post_ok("/mpub?topic=t", &b"x\n".repeat(20));
    eventually("the messages have waited", || {
        let report = node.get("/health/report?topic=t&channel=c").json();
        report["queues"][0]["standstill"].as_u64() >= Some(3)
    });
    assert_says(&node, "status", 0, "all well");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_full_disk_is_named() {
    let disk = Trouble::new("DISK_FULL");
    let node = disk.node();
    node.create_channel("t", "c");
    disk.begin();
    named_while(&node, "storage", &["The disk is full"], || drop(node.post("/pub?topic=t", b"x")));
}

/// Launches a node whose data path is a file system of 4 MiB.
pub(crate) fn start_on_small_disk(node: &mut Nsqd) {
    std::fs::create_dir_all(node.data_path()).expect("the data path");
    let mut mount = command_of("mount");
    mount.args(["-t", "tmpfs", "-o", "size=4m", "none"]).arg(node.data_path());
    assert!(mount.status().expect("mount runs").success());
    node.launch();
}

#[test]
#[ignore = "needs user, network and mount namespaces, with unshare and ip"]
fn a_disk_that_another_program_fills_is_named_at_an_idle_node() {
    in_own_network(a_disk_that_another_program_fills_is_named_at_an_idle_node, || {
        let mut node = Nsqd::prepare(&[]);
        start_on_small_disk(&mut node);
        assert_says(&node, "status", 0, "all well");

        let filler = node.data_path().join("filler");
        assert!(std::fs::write(&filler, vec![0; 4 << 20]).is_err());
        named(&node, "storage", &["The disk is full"]);
        std::fs::remove_file(filler).expect("the filler");
        eventually("it is well again", || tool(&node, "status").0 == Some(0));
        node.post_ok("/pub?topic=t", b"x");
    });
}

#[test]
#[ignore = "needs user, network and mount namespaces, with unshare and ip"]
fn a_full_disk_stays_a_trouble_at_a_node_that_only_stores_replicas() {
    in_own_network(a_full_disk_stays_a_trouble_at_a_node_that_only_stores_replicas, || {
        let writer = Nsqd::start(&["-replicas=2"]);
        let mut replica = Nsqd::prepare(&["-replicas=2"]);
        replica.set_seeds(vec![writer.gossip()]);
        start_on_small_disk(&mut replica);
        writer.create_channel("t", "c");
        writer.post_ok("/pub?topic=t", b"x");
        assert_says(&writer, "status -wait", 0, "");

        assert!(std::fs::write(replica.data_path().join("filler"), vec![0; 4 << 20]).is_err());
        let says_so = || {
            writer.post_ok("/pub?topic=t", &[b'x'; 8_192]);
            replica.get("/ping").text().contains("publishes are refused")
        };
        eventually("it says that it is full", says_so);
        for_a_while(Duration::from_secs(3), "it goes on saying so", says_so);
    });
}

#[test]
fn a_message_that_fails_is_named() {
    let node = with_channel();
    node.post_ok("/pub?topic=t", b"poison");
    let mut consumer = node.consumer("t", "c", 1);
    let mut requeue = || {
        let (id, ..) = consumer.message();
        consumer.send(&command(&format!("REQ {id} 0"), None));
        id
    };
    let id = Vec::from_iter((0..5).map(|_| requeue())).remove(0);
    named(&node, "failing", &[&format!("t/c: Message {id} keeps failing"), "with 6 attempts"]);
}

#[test]
fn a_limit_that_is_reached_is_named() {
    let node = with_channel();
    set_policy(&node, "max_messages = 2");
    node.post_ok("/mpub?topic=t", b"1\n2");
    named(&node, "full", &["t/c: Publishes are refused", "at its limit"]);
}

#[test]
fn missing_replicas_are_named() {
    let node = Nsqd::start(&["-replicas=2", "-min-replicas=1"]);
    let _consumer = node.consumer("t", "c", 1);
    node.post_ok("/pub?topic=t", b"x");
    named(&node, "copies", &["1 message has fewer replicas"]);
}

#[test]
fn a_node_that_wants_replicas_says_that_it_is_alone_until_another_one_joins() {
    for flag in ["-replicas=2", "-replicas=^orders=2"] {
        let first = Nsqd::start(&[flag]);
        named(&first, "alone", &["is alone", "1 replica instead of 2"]);
        eventually("a warning", || first.log().contains("this node is alone"));
        let _second = Nsqd::start(&[&format!("-gossip-seed-address={}", first.gossip())]);
        eventually("all is well", || tool(&first, "status").0 == Some(0));
    }
}

#[test]
fn a_wrong_key_is_named_at_both_ends() {
    let folder = tempfile::tempdir().expect("a folder");
    let key = |digit: &str| {
        let file = folder.path().join(digit);
        let text = format!("[[key]]\nid = 1\nkey = \"{}\"\nuse = true\n", digit.repeat(64));
        std::fs::write(&file, text).expect("a file");
        format!("-gossip-key-file={}", file.display())
    };
    let first = Nsqd::start(&[&key("1")]);
    let second = Nsqd::start(&[&key("2"), &format!("-gossip-seed-address={}", first.gossip())]);
    named(&second, "seeds", &["-gossip-key-file"]);
    named(&first, "wrong_key", &["another gossip key", "127.0.0.1"]);
}

#[test]
fn a_seed_with_a_port_for_clients_is_named_as_such() {
    let first = Nsqd::start(&[]);
    let second = Nsqd::start(&[&format!("-gossip-seed-address={}", first.http())]);
    named(&second, "seeds", &[&format!("Seed {} is an HTTP port", first.http())]);
}

#[test]
fn nodes_with_different_profiles_are_one_cluster() {
    let first = Nsqd::start(&["-gossip-profile=wan"]);
    let _second = Nsqd::start(&[&format!("-gossip-seed-address={}", first.gossip())]);
    eventually("two nodes", || tool(&first, "status").1.contains("2 nodes, all well"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_wrong_clock_is_named() {
    let first = Nsqd::start(&[]);
    let clock = Trouble::new("CLOCK_AHEAD=90");
    let second = clock.node_with(&[&format!("-gossip-seed-address={}", first.gossip())]);
    clock.begin();
    named(&first, "clock", &[&format!("The clock of {} is 1 min 30 s ahead", second.http())]);
}

#[test]
fn a_cluster_is_not_well_while_all_its_nodes_drain() {
    let cluster = Cluster::of(2);
    cluster.nodes[0].post_ok("/drain", b"");
    assert_says(&cluster.nodes[0], "status", 0, "draining");
    cluster.nodes[1].post_ok("/drain", b"");
    eventually("it is a trouble", || {
        let (code, said) = tool(&cluster.nodes[0], "status");
        code == Some(1) && said.contains("All nodes are draining, so publishes are refused")
    });
}

#[test]
fn a_channel_whose_messages_all_become_dead_letters_is_a_trouble_until_one_is_finished() {
    let node = Nsqd::start(&[]);
    set_policy(&node, "channel = \"c\"\nmax_attempts = 1");
    // This channel takes the dead letters, so they are no trouble themselves.
    let _archive = node.consumer("t.c.dead", "archive", 100);
    let mut consumer = node.consumer("t", "c", 1);
    node.post_ok("/mpub?topic=t", "x\n".repeat(5).as_bytes());
    for _ in 0..5 {
        let (id, ..) = consumer.message();
        consumer.command(&format!("REQ {id} 0"), None);
    }
    eventually("it is a trouble", || tool(&node, "status").1.contains("The last 5 messages"));
    assert_says(&node, "status", 1, "grapevine dead return t/c");
    node.post_ok("/pub?topic=t", b"good");
    consumer.take();
    eventually("all is well", || tool(&node, "status").0 == Some(0));
}
