//! Retained messages and replays of topics without a home, while nodes fail, restart and drain.

use std::time::Duration;

use serde_json::Value;

use crate::replication::replicas::wait_for_replicas;
use crate::storage::restart::files_with_extension;
use crate::support::{Cluster, Frame, Nsqd, assert_says, eventually, set_policy, tool};

const ALL: [&str; 3] = ["1", "2", "3"];

/// Nodes whose first one has stored [`ALL`] for channel `c` of a topic with a retention.
fn retaining(count: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(count, flags);
    fill(&cluster.nodes[0], flags.contains(&"-replicas=2"));
    cluster
}

fn fill(node: &Nsqd, has_replicas: bool) {
    set_policy(node, "retention = \"1h\"");
    node.create_channel("t", "c");
    if has_replicas {
        wait_for_replicas(node, "first");
    }
    node.post_ok("/mpub?topic=t", ALL.join("\n").as_bytes());
}

/// Takes and finishes `count` messages.
fn take(node: &Nsqd, channel: &str, count: usize) -> Vec<String> {
    let mut consumer = node.consumer("t", channel, 0);
    let mut bodies = Vec::new();
    for _ in 0..count {
        consumer.command("RDY 1", None);
        let (id, _, body) = consumer.message();
        consumer.command("RDY 0", None);
        consumer.command(&format!("FIN {id}"), None);
        bodies.push(body);
    }
    node.wait_for_stat("t", channel, "in_flight_count", 0);
    bodies
}

fn assert_delivers(node: &Nsqd, bodies: &[&str]) {
    assert_eq!(take(node, "c", bodies.len()), bodies);
    let mut consumer = node.consumer("t", "c", 1);
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(200)), Frame::Silence);
}

fn seek_oldest(node: &Nsqd) -> Value {
    let answer = node.post("/channel/seek?topic=t&channel=c&to=oldest", b"");
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

fn wait_for_replay(node: &Nsqd) {
    let preview = || node.get("/channel/seek?topic=t&channel=c&to=oldest").json();
    eventually("the node could replay all", || preview()["waiting"] == ALL.len());
}

/// Waits until the replica at `node` knows that this many messages are unfinished.
fn wait_for_replica(node: &Nsqd, unfinished: u64) {
    eventually("the replica is up to date", || {
        let chapter = &node.get("/replicas?topic=t").json()["chapters"][0];
        chapter["messages"] == ALL.len() && chapter["finished"] == ALL.len() as u64 - unfinished
    });
}

fn end_chapter(node: &Nsqd) {
    node.create_channel("t", "ends-the-chapter");
    node.post_ok("/channel/delete?topic=t&channel=ends-the-chapter", b"");
}

fn drain(node: &Nsqd) -> Value {
    node.post_ok("/drain", b"");
    eventually("it is drained", || node.get("/drain").json()["drained"] == true);
    node.get("/drain").json()
}

#[test]
fn a_replay_right_after_a_crash_has_the_messages_of_the_last_process() {
    for replicas in ["-replicas=1", "-replicas=2"] {
        let mut cluster = retaining(2, &[replicas, "-takeover-after=1h"]);
        let [node, other] = &mut cluster.nodes[..] else { panic!("two nodes") };
        assert_delivers(node, &ALL);
        // It may be killed before it has saved this address, and must ask what is finished.
        node.set_seeds(vec![other.gossip()]);
        node.kill();
        node.launch();
        seek_oldest(node);
        node.post_ok("/channel/create?topic=t&channel=audit&from=1h", b"");
        for channel in ["c", "audit"] {
            assert_eq!(take(node, channel, 3), ALL, "{replicas} {channel}");
        }
    }
}

#[test]
fn retained_messages_survive_their_node() {
    let mut cluster = retaining(2, &["-replicas=2", "-takeover-after=1s"]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    assert_delivers(first, &ALL);
    end_chapter(first);
    wait_for_replica(heir, 0);
    first.kill();
    wait_for_replay(heir);
    assert_says(heir, "seek t/c oldest", 0, "3 messages redelivered");
    assert_delivers(heir, &ALL);
}

#[test]
fn a_replay_gets_the_messages_of_a_node_that_has_just_gone_silent() {
    for route in ["/cluster/seek", "/channel/seek"] {
        let cluster = retaining(2, &["-replicas=2", "-takeover-after=1s"]);
        let [silent, heir] = &cluster.nodes[..] else { panic!("two nodes") };
        assert_delivers(silent, &ALL);
        wait_for_replica(heir, 0);
        cluster.wait_until_agreed();

        // This consumer is idle when the messages arrive, and must be woken for them.
        let mut consumer = heir.consumer("t", "c", 1);
        silent.freeze();
        heir.post_ok(&format!("{route}?topic=t&channel=c&to=oldest"), b"");
        assert_eq!(ALL.map(|_| consumer.take()), ALL, "{route}");
    }
}

#[test]
fn a_node_that_was_down_applies_a_replay_once() {
    let mut cluster = retaining(2, &[]);
    cluster.wait_until_agreed();
    let [away, other] = &mut cluster.nodes[..] else { panic!("two nodes") };
    assert_delivers(away, &ALL);
    away.set_seeds(vec![other.gossip()]);
    assert!(away.terminate().success());

    assert_says(other, "seek t/c oldest", 0, "");
    away.launch();
    assert_delivers(away, &ALL);

    // Neither the old chapter nor one from after the request is replayed by a later start.
    away.post_ok("/pub?topic=t", b"4");
    assert_delivers(away, &["4"]);
    away.restart();
    away.post_ok("/pub?topic=t", b"5");
    assert_delivers(away, &["5"]);
}

#[test]
fn a_new_channel_from_the_oldest_message_gets_those_of_all_nodes_once() {
    let cluster = retaining(2, &[]);
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    cluster.wait_until_agreed();
    second.post_ok("/pub?topic=t", b"4");
    assert_delivers(first, &ALL);
    assert_delivers(second, &["4"]);

    second.post_ok("/channel/create?topic=t&channel=audit&from=oldest", b"");
    assert_eq!(take(first, "audit", 3), ALL);
    assert_eq!(take(second, "audit", 1), ["4"]);

    // A client that has not got the answer repeats its request at any node.
    first.post_ok("/channel/create?topic=t&channel=audit&from=oldest", b"");
    for node in [first, second] {
        assert_eq!(node.channel_stats("t", "audit")["depth"], 0);
    }
}

#[test]
fn a_replay_goes_on_after_a_failover() {
    let mut cluster = retaining(2, &["-replicas=2", "-takeover-after=1s"]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    assert_delivers(first, &ALL);
    seek_oldest(first);
    assert_eq!(take(first, "c", 1), ALL[..1]);
    wait_for_replica(heir, 2);
    first.kill();
    heir.wait_for_stat("t", "c", "depth", 2);
    assert_delivers(heir, &ALL[1..]);
}

#[test]
fn a_replay_goes_on_after_a_restart() {
    for (count, replicas) in [(1, "-replicas=1"), (2, "-replicas=2")] {
        let mut cluster = retaining(count, &[replicas]);
        let node = &mut cluster.nodes[0];
        assert_delivers(node, &ALL);
        seek_oldest(node);
        assert_eq!(take(node, "c", 1), ALL[..1]);
        node.restart();
        assert_delivers(node, &ALL[1..]);
    }
}

#[test]
fn retained_messages_return_to_their_node_with_a_replay_that_began_elsewhere() {
    for is_replayed in [false, true] {
        let mut cluster = retaining(2, &["-replicas=2", "-takeover-after=1s"]);
        let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
        assert_delivers(first, &ALL);
        assert!(first.terminate().success());
        wait_for_replay(heir);
        if is_replayed {
            seek_oldest(heir);
        }
        first.launch();
        if !is_replayed {
            wait_for_replay(first);
            seek_oldest(first);
        }
        assert_delivers(first, &ALL);
    }
}

#[test]
fn a_replay_that_began_after_a_failover_goes_on_when_the_writer_returns() {
    // Both nodes begin a term of the same number, and their ids decide.
    let mut cluster = Cluster::with(2, &["-replicas=2", "-takeover-after=1s"]);
    let id = |node: &Nsqd| node.get("/members").json()["node"].to_string();
    cluster.nodes.sort_by_key(id);
    let [heir, writer] = &mut cluster.nodes[..] else { panic!("two nodes") };
    fill(writer, true);
    assert_delivers(writer, &ALL);
    // Creating a channel saves the positions of the others.
    writer.create_channel("t", "other");
    writer.set_seeds(vec![heir.gossip()]);
    writer.kill();
    wait_for_replay(heir);
    seek_oldest(heir);
    writer.launch();
    assert_delivers(writer, &ALL);
}

#[test]
fn a_topic_that_was_deleted_while_its_node_was_away_retains_nothing() {
    for is_created_again in [false, true] {
        let mut cluster = retaining(2, &[]);
        let [away, other] = &mut cluster.nodes[..] else { panic!("two nodes") };
        assert_delivers(away, &ALL);
        away.set_seeds(vec![other.gossip()]);
        assert!(away.terminate().success());
        assert_says(other, "delete -yes t", 0, "");
        if is_created_again {
            assert_says(other, "create t/c", 0, "");
        }
        away.launch();
        eventually("the chapter is gone", || {
            away.get("/replicas?topic=t").json()["chapters"].as_array().is_none_or(Vec::is_empty)
        });
        let seek = || away.get("/channel/seek?topic=t&channel=c&to=oldest").json();
        if is_created_again {
            eventually("nothing is retained", || seek()["waiting"] == 0);
        } else {
            eventually("the topic is gone", || seek()["message"] == "TOPIC_NOT_FOUND");
        }
    }
}

#[test]
fn a_drain_ends_when_a_third_node_has_the_retained_messages_too() {
    let cluster = retaining(3, &["-replicas=2"]);
    let leaving = &cluster.nodes[0];
    let rules = "retention = '1h'\nscope = 'node'\n[[policy]]\ntopic = '*'\nchannel = 'c'\n";
    set_policy(leaving, &format!("{rules}in_order = true"));
    assert_delivers(leaving, &ALL);
    drain(leaving);
    for node in &cluster.nodes[1..] {
        wait_for_replica(node, 0);
    }
}

#[test]
fn a_drain_moves_retained_messages_and_a_replay_delivers_each_once() {
    for replicas in ["-replicas=1", "-replicas=2"] {
        let cluster = retaining(2, &[replicas]);
        let [leaving, staying] = &cluster.nodes[..] else { panic!("two nodes") };
        assert_delivers(leaving, &ALL);
        end_chapter(leaving);
        leaving.post_ok("/pub?topic=t", b"4");
        let (code, said) = tool(staying, &format!("drain -wait {}", leaving.http()));
        assert!(code == Some(0) && !said.contains("retains"), "{replicas}: {said}");
        assert_says(staying, "seek t/c oldest", 0, "");
        assert_delivers(staying, &["1", "2", "3", "4"]);
        assert_eq!(leaving.channel_stats("t", "c")["depth"], 0, "{replicas}");
    }
}

#[test]
fn a_drain_moves_messages_from_before_the_retention_and_a_replay_delivers_each_once() {
    for finished in 0..=ALL.len() {
        let cluster = Cluster::of(2);
        let [leaving, staying] = &cluster.nodes[..] else { panic!("two nodes") };
        leaving.create_channel("t", "c");
        leaving.post_ok("/mpub?topic=t", ALL.join("\n").as_bytes());
        set_policy(leaving, "retention = \"1h\"");
        assert_eq!(take(leaving, "c", finished), ALL[..finished]);
        leaving.post_ok("/drain", b"");
        assert_says(staying, &format!("drain -wait {}", leaving.http()), 0, "");
        assert_eq!(leaving.get("/drain").json()["retained"][0], Value::Null);
        assert_delivers(staying, &ALL[finished..]);
        assert_eq!(seek_oldest(staying)["waiting"], 3, "{finished}");
        assert_eq!(seek_oldest(leaving)["waiting"], 0, "{finished}");
        assert_delivers(staying, &ALL);
    }
}

/// Lets only an ephemeral channel read [`ALL`], as `nsq_tail` would. It is there while `then` runs.
fn tail(node: &Nsqd, then: impl FnOnce()) {
    let mut consumer = node.consumer("t", "tail#ephemeral", 1);
    node.post_ok("/mpub?topic=t", ALL.join("\n").as_bytes());
    then();
    assert_eq!(ALL.map(|_| consumer.take()), ALL);
}

/// Creates channel `c` for all that a node retains, once it has the topic.
fn create_from_oldest(node: &Nsqd) {
    let create = || node.post("/channel/create?topic=t&channel=c&from=oldest", b"").status;
    eventually("the node has the topic", || create() == 200);
}

#[test]
fn a_drain_moves_the_retained_messages_of_a_topic_without_a_durable_channel() {
    for is_retained_at_first in [true, false] {
        let cluster = Cluster::of(2);
        let [leaving, staying] = &cluster.nodes[..] else { panic!("two nodes") };
        let retain = || set_policy(leaving, "retention = \"1h\"");
        if is_retained_at_first {
            retain();
        }
        tail(leaving, retain);
        assert_eq!(drain(leaving)["retained"][0], Value::Null);
        create_from_oldest(staying);
        assert_delivers(staying, &ALL);
    }
}

#[test]
fn retained_messages_of_a_topic_without_a_durable_channel_survive_their_node() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-takeover-after=1s"]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    set_policy(first, "retention = \"1h\"");
    wait_for_replicas(first, "first");
    tail(first, || {});
    wait_for_replica(heir, 0);
    first.kill();
    create_from_oldest(heir);
    assert_delivers(heir, &ALL);
}

#[test]
fn retained_messages_of_a_topic_without_a_durable_channel_expire_while_a_replica_is_away() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-max-bytes-per-file=1024"]);
    let [node, away] = &mut cluster.nodes[..] else { panic!("two nodes") };
    set_policy(node, "retention = \"1h\"");
    wait_for_replicas(node, "first");
    let mut consumer = node.consumer("t", "tail#ephemeral", 1);
    for _ in 0..4 {
        node.post_ok("/pub?topic=t", &[b'x'; 1000]);
        consumer.take();
    }
    away.kill();
    let files = files_with_extension(&node.data_path().join("chapters/t.topic"), "seg");
    set_policy(node, "retention = \"1s\"");
    eventually("the oldest file is removed", || !files[0].exists());
}

#[test]
fn a_replay_can_begin_while_a_drain_waits_for_a_consumer() {
    let cluster = retaining(2, &["-msg-timeout=15m"]);
    let [leaving, staying] = &cluster.nodes[..] else { panic!("two nodes") };
    staying.create_channel("t", "c");
    let mut consumer = leaving.consumer("t", "c", 1);
    consumer.message();
    leaving.post_ok("/drain", b"");
    staying.wait_for_stat("t", "c", "in_flight_count", 1);
    seek_oldest(staying);
    drop(consumer);
    staying.wait_for_stat("t", "c", "depth", 3);
}

#[test]
fn a_drain_names_no_messages_that_were_gone_before_the_retention() {
    let cluster = Cluster::of(2);
    let node = &cluster.nodes[0];
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", ALL.join("\n").as_bytes());
    assert_delivers(node, &ALL);
    let preview = || node.get("/channel/seek?topic=t&channel=c&to=oldest").json();
    eventually("no replay gets them", || preview()["waiting"] == 0);
    set_policy(node, "retention = \"1h\"");
    assert_eq!(drain(node)["retained"][0], Value::Null);
}

#[test]
fn the_drain_of_the_only_node_ends_and_names_its_retained_messages() {
    let cluster = retaining(1, &[]);
    assert_delivers(&cluster.nodes[0], &ALL);
    assert_eq!(drain(&cluster.nodes[0])["retained"][0]["messages"], 3);
}
