//! Replicas on other nodes: messages outlive their node and its disk.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use crate::support::{
    Cluster, Deadline, FakeLookupd, Frame, Nsqd, RawClient, eventually, eventually_ok,
    kill_while_publishing,
};

const FLAGS: [&str; 2] = ["-replicas=2", "-takeover-after=1s"];

/// Starts a cluster, and waits until a message of each node gets a replica.
fn cluster(flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(3, flags);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
    }
    // Messages get replicas once their node has a stream to another one.
    for node in cluster.nodes.iter() {
        wait_for_replicas(node, "first");
    }
    cluster
}

/// Publishes to a topic until another node has a message of it.
pub(crate) fn wait_for_replicas(node: &Nsqd, topic: &str) {
    eventually("a message has a replica", || {
        // With `-min-replicas`, the first publishes may be refused.
        node.post(&format!("/pub?topic={topic}"), b"x");
        let replicas = node.get(&format!("/replicas?topic={topic}")).json();
        let chapters = replicas["chapters"].as_array().cloned().unwrap_or_default();
        let is_copied = |chapter: &Value| {
            let holders = chapter["holders"].as_array().cloned().unwrap_or_default();
            holders.iter().any(|holder| holder["messages"].as_u64() > Some(0))
        };
        chapters.iter().any(is_copied)
    });
}

/// Takes messages of topic `t` from these nodes until none of `missing` is left. Returns how many
/// came twice.
fn take_all(nodes: &[&Nsqd], missing: BTreeSet<String>) -> usize {
    take_all_of("t", nodes, missing)
}

fn take_all_of(topic: &str, nodes: &[&Nsqd], missing: BTreeSet<String>) -> usize {
    take_all_of_channel(topic, "c", nodes, missing)
}

pub(crate) fn take_all_of_channel(
    topic: &str,
    channel: &str,
    nodes: &[&Nsqd],
    mut missing: BTreeSet<String>,
) -> usize {
    let mut consumers: Vec<RawClient> =
        nodes.iter().map(|node| node.consumer(topic, channel, 100)).collect();
    let deadline = Deadline::start();
    let mut again = 0;
    while !missing.is_empty() {
        assert!(!deadline.is_over(), "{} are missing, e.g. {:?}", missing.len(), missing.first());
        for consumer in &mut consumers {
            while let Frame::Message { id, body, .. } =
                consumer.frame_or_silence(Duration::from_millis(20))
            {
                let body = String::from_utf8(body).expect("our own text");
                again += usize::from(!missing.remove(&body));
                consumer.command(&format!("FIN {id}"), None);
            }
        }
    }
    again
}

/// How often [`node_after_node_may_die_with_its_disk_under_load`] kills: `GRAPEVINE_TEST_KILLS=30`
/// takes some minutes.
fn kills() -> usize {
    let wanted = std::env::var("GRAPEVINE_TEST_KILLS").ok();
    wanted.map_or(2, |number| number.parse().expect("GRAPEVINE_TEST_KILLS is a number"))
}

#[test]
fn node_after_node_may_die_with_its_disk_under_load() {
    let mut cluster = cluster(&["-replicas=2", "-takeover-after=1s", "-repair-after=1s"]);
    for node in cluster.nodes.iter() {
        node.create_channel("backlog", "c");
    }
    let mut backlog = BTreeSet::new();
    for round in 0..kills() {
        let victim = round % 3;
        let next = (round + 1) % 3;
        let last = (round + 2) % 3;
        // No consumer takes these before the end, so only repairs keep them.
        let bodies: Vec<String> = (0..50).map(|number| format!("{round}-{number}")).collect();
        cluster.nodes[victim].post_ok("/mpub?topic=backlog", bodies.join("\n").as_bytes());
        backlog.extend(bodies);

        let node = &mut cluster.nodes[victim];
        let acknowledged = kill_while_publishing(node, &round.to_string(), 2, 1_000);
        std::fs::remove_dir_all(node.data_path()).expect("the disk is gone");
        take_all(&[&cluster.nodes[next], &cluster.nodes[last]], acknowledged);

        let seed = cluster.nodes[next].gossip();
        let node = &mut cluster.nodes[victim];
        std::fs::create_dir(node.data_path()).expect("a new disk");
        node.set_seeds(vec![seed]);
        node.launch();
        cluster.wait_until_known(&[0, 1, 2]);
        wait_for_replicas(&cluster.nodes[victim], "first");
        // A node counts the missing replicas of what it serves, so the failover has to come first.
        eventually_ok("the whole backlog is served", || {
            let depth = |node: &Nsqd| node.channel_stats("backlog", "c")["depth"].as_u64();
            let served: u64 = cluster.nodes.iter().filter_map(depth).sum();
            if served == backlog.len() as u64 { Ok(()) } else { Err(format!("{served} are")) }
        });
        for node in &cluster.nodes {
            eventually_ok("all messages are on two nodes again", || {
                let replicas = node.get("/replicas").json();
                if replicas["copies_missing"] == 0 { Ok(()) } else { Err(replicas.to_string()) }
            });
        }
    }
    take_all_of("backlog", &cluster.nodes.iter().collect::<Vec<_>>(), backlog);
}

/// The story of docs/tutorial.md, "Survive the loss of a node".
#[test]
fn a_message_survives_its_node_and_comes_to_whoever_asks_first() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-takeover-after=1s"]);
    wait_for_replicas(&cluster.nodes[0], "orders");
    cluster.nodes[0].post_ok("/pub?topic=orders", b"still here");
    cluster.nodes[0].kill();
    std::fs::remove_dir_all(cluster.nodes[0].data_path()).expect("the disk is gone");
    let mut tail = cluster.nodes[1].consumer("orders", "tail#ephemeral", 100);
    eventually("the message comes", || {
        let frame = tail.frame_or_silence(Duration::from_millis(100));
        matches!(frame, Frame::Message { body, .. } if body == b"still here")
    });
}

#[test]
fn new_channels_share_a_chapter_and_get_only_later_messages_from_its_replica() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-takeover-after=1s"]);
    wait_for_replicas(&cluster.nodes[0], "first");
    for number in 0..5 {
        cluster.nodes[0].create_channel("t", &format!("c{number}"));
        cluster.nodes[0].post_ok("/pub?topic=t", b"x");
    }
    let chapters = std::fs::read_dir(cluster.nodes[0].data_path().join("chapters/t.topic"));
    assert_eq!(chapters.expect("the topic has replicas").count(), 1);
    cluster.nodes[0].kill();
    for number in 0..5 {
        eventually("each channel has its messages", || {
            cluster.nodes[1].channel_stats("t", &format!("c{number}"))["depth"] == 5 - number
        });
    }
}

#[test]
fn no_message_waits_for_an_nsqlookupd_in_a_failover() {
    let hangs = FakeLookupd::start();
    let flags = [&hangs.flag(), "-http-client-request-timeout=1h"];
    let mut cluster = Cluster::with(2, &[FLAGS, flags].concat());
    wait_for_replicas(&cluster.nodes[0], "first");
    let topics: Vec<String> = (0..10).map(|number| format!("t{number}")).collect();
    for topic in &topics {
        cluster.nodes[0].create_channel(topic, "c");
        cluster.nodes[0].post_ok(&format!("/pub?topic={topic}"), b"x");
    }
    hangs.set_http_answer(None);
    cluster.nodes[0].kill();
    // A failover that asked the nsqlookupd would take an hour.
    eventually("the other node has all messages", || {
        let stats = cluster.nodes[1].get("/stats?format=json").json();
        let served = stats["topics"].as_array().cloned().unwrap_or_default();
        let waits = |topic: &Value| topic["channels"][0]["depth"] == 1;
        served.iter().filter(|topic| waits(topic)).count() == topics.len()
    });
}

#[test]
fn an_operator_has_the_messages_of_a_dead_node_served_at_once() {
    let mut cluster = cluster(&["-replicas=2", "-takeover-after=1h"]);
    let node = cluster.nodes[0].get("/replicas").json()["node"].as_str().unwrap().to_owned();
    cluster.nodes[0].post_ok("/mpub?topic=t", b"1\n2\n3");
    let path = format!("/replicas/serve?node={node}");
    assert_eq!(cluster.nodes[1].post(&path, b"").status, 400, "it is alive");
    cluster.nodes[0].kill();
    cluster.wait_until_known(&[1, 2]);
    for number in [1, 2] {
        let node = &cluster.nodes[number];
        eventually_ok("the node counts as gone", || {
            let answer = node.post(&path, b"");
            if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
        });
    }
    let missing = ["1", "2", "3"].map(str::to_owned).into();
    take_all(&[&cluster.nodes[1], &cluster.nodes[2]], missing);
}

#[test]
fn what_was_finished_does_not_come_again() {
    let mut cluster = cluster(&FLAGS);
    let finished = Vec::from_iter((0..500).map(|i| format!("m{i}\n")));
    cluster.nodes[0].post_ok("/mpub?topic=t", (finished.concat() + "unfinished").as_bytes());
    let mut consumer = cluster.nodes[0].consumer("t", "c", 100);
    for body in &finished {
        assert_eq!(consumer.take(), body.trim_end());
    }
    let unfinished = |node: &Nsqd| -> u64 {
        let replicas = node.get("/replicas?topic=t").json();
        let chapters = replicas["chapters"].as_array().cloned().unwrap_or_default();
        let sum = |field| chapters.iter().filter_map(|it| it[field].as_u64()).sum::<u64>();
        sum("messages") - sum("finished")
    };
    eventually("the replica knows what was finished", || {
        cluster.nodes[1..].iter().map(unfinished).sum::<u64>() == 1
    });

    cluster.nodes[0].kill();
    // The last message shows that the failover has happened.
    let others = [&cluster.nodes[1], &cluster.nodes[2]];
    assert_eq!(take_all(&others, ["unfinished".to_owned()].into()), 0);
    for node in others {
        node.wait_for_stat("t", "c", "in_flight_count", 0);
        assert_eq!(node.channel_stats("t", "c")["depth"], 0);
    }
}

#[test]
fn a_node_that_restarts_delivers_its_messages_itself_and_once() {
    let mut cluster = cluster(&["-replicas=2", "-takeover-after=1h"]);
    let bodies: Vec<String> = (0..100).map(|i| format!("m{i}")).collect();
    cluster.nodes[0].post_ok("/mpub?topic=t", bodies.join("\n").as_bytes());
    cluster.nodes[0].kill();
    cluster.nodes[0].launch();
    // If the start was slow, the messages have failed over. They return for a waiting consumer.
    assert_eq!(take_all(&[&cluster.nodes[0]], bodies.into_iter().collect()), 0);
}

#[test]
fn a_node_that_stops_hands_its_messages_over() {
    let mut cluster = cluster(&["-replicas=2", "-takeover-after=1h"]);
    for topic in ["done1", "done2", "done3", "done4"] {
        cluster.nodes[0].create_channel(topic, "c");
        cluster.nodes[0].post_ok(&format!("/pub?topic={topic}"), b"x");
        assert_eq!(take_all_of(topic, &[&cluster.nodes[0]], ["x".to_owned()].into()), 0);
    }
    let bodies: Vec<String> = (0..100).map(|i| format!("m{i}")).collect();
    cluster.nodes[0].post_ok("/mpub?topic=t", bodies.join("\n").as_bytes());
    let mut left: BTreeSet<String> = bodies.into_iter().collect();
    let mut consumer = cluster.nodes[0].consumer("t", "c", 1);
    for _ in 0..50 {
        assert!(left.remove(&consumer.take()));
    }
    // The node has heard of the last FIN, and takes back the message in flight.
    drop(consumer);
    for (counter, count) in [("in_flight_count", 0), ("depth", 50)] {
        cluster.nodes[0].wait_for_stat("t", "c", counter, count);
    }
    assert!(cluster.nodes[0].terminate().success());
    let again = take_all(&[&cluster.nodes[1], &cluster.nodes[2]], left);
    assert_eq!(again, 0, "what was finished a moment ago stays finished");
}

#[test]
fn messages_that_only_an_ephemeral_channel_had_are_gone_once_it_has_read_them() {
    let cluster = cluster(&FLAGS);
    let node = &cluster.nodes[0];
    wait_for_replicas(node, "tailed");
    node.post_ok("/pub?topic=tailed", b"last");
    let mut consumer = node.consumer("tailed", "tail#ephemeral", 10);
    while consumer.take() != "last" {}
    drop(consumer);
    node.create_channel("tailed", "late");
    assert_eq!(node.channel_stats("tailed", "late")["depth"], 0);
    for node in &cluster.nodes {
        eventually("no replica is left", || {
            let replicas = node.get("/replicas?topic=tailed").json();
            replicas["chapters"].as_array().is_none_or(Vec::is_empty)
        });
    }
}

#[test]
fn too_few_nodes_are_a_clean_refusal_if_the_operator_wants_it() {
    let node = Nsqd::start(&["-replicas=2", "-min-replicas=2"]);
    node.create_channel("t", "c");
    let refused = node.post("/pub?topic=t", b"x");
    assert_eq!(refused.status, 503);
    assert!(refused.text().contains("NOT_ENOUGH_REPLICAS"), "{}", refused.text());
    let mut client = node.client();
    client.command("PUB t", Some(b"x"));
    let error = client.frame();
    assert_eq!(error, Frame::Error("E_PUB_FAILED PUB failed not enough replicas".to_owned()));
    assert_eq!(node.channel_stats("t", "c")["depth"], 0);
    let metrics = node.get("/metrics").text();
    assert!(metrics.contains(r#"publishes_total{result="refused"} 2"#), "{metrics}");

    let alone = Nsqd::start(&["-replicas=2"]);
    alone.create_channel("t", "c");
    alone.post_ok("/pub?topic=t", b"x");
    assert_eq!(alone.consumer("t", "c", 1).take(), "x");
}

#[test]
fn a_topic_gets_replicas_when_an_operator_asks_any_node() {
    let mut cluster = Cluster::with(3, &["-takeover-after=1s"]);
    for node in cluster.nodes.iter() {
        node.create_channel("t", "c");
    }
    cluster.nodes[2].post_ok("/topic/replicas?topic=t&n=2", b"");
    for node in &cluster.nodes {
        eventually("every node has heard of it", || {
            node.get("/topic/replicas?topic=t").json()["replicas"] == 2
        });
    }
    wait_for_replicas(&cluster.nodes[0], "t");
    cluster.nodes[0].post_ok("/mpub?topic=t", b"1\n2\n3");
    eventually("the admin tells of the replicas", || {
        let page = cluster.nodes[1].get("/admin/copies").text();
        page.contains("All messages are fully replicated") && page.contains("/admin/topics/t\"")
    });
    cluster.nodes[0].kill();
    let missing = ["1", "2", "3"].map(str::to_owned).into();
    take_all(&[&cluster.nodes[1], &cluster.nodes[2]], missing);
}

#[test]
fn a_policy_gives_topics_replicas_and_a_request_wins_over_it() {
    let mut cluster = Cluster::with(3, &["-takeover-after=1s"]);
    let text = b"[[policy]]\ntopic = \"t*\"\nreplicas = 2\n";
    let put = crate::support::request(&cluster.nodes[2].http(), "PUT", "/config/policy", &[], text);
    assert_eq!(put.expect("an answer").status, 200);
    cluster.nodes[2].post_ok("/topic/replicas?topic=three&n=3", b"");
    cluster.nodes[0].restart();
    for (topic, replicas, by) in [("t", 2, "policy"), ("three", 3, "request"), ("u", 1, "flag")] {
        eventually("the first node has heard of it", || {
            let found = cluster.nodes[0].get(&format!("/topic/replicas?topic={topic}")).json();
            found["replicas"] == replicas && found["by"] == by
        });
    }
    for node in cluster.nodes.iter() {
        node.create_channel("t", "c");
    }
    wait_for_replicas(&cluster.nodes[0], "t");
    cluster.nodes[0].post_ok("/mpub?topic=t", b"1\n2\n3");
    cluster.nodes[0].kill();
    take_all(&[&cluster.nodes[1], &cluster.nodes[2]], ["1", "2", "3"].map(str::to_owned).into());
}

#[test]
fn replicas_are_kept_in_a_cluster_with_a_key_too() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("gossip.toml");
    let entry = format!("[[key]]\nid = 1\nkey = \"{}\"\nuse = true\n", "01".repeat(32));
    std::fs::write(&file, entry).unwrap();
    let key = format!("-gossip-key-file={}", file.display());
    let mut cluster = cluster(&["-replicas=2", "-takeover-after=1s", &key]);
    cluster.nodes[0].post_ok("/mpub?topic=t", b"1\n2\n3");
    cluster.nodes[0].kill();
    let missing = ["1", "2", "3"].map(str::to_owned).into();
    take_all(&[&cluster.nodes[1], &cluster.nodes[2]], missing);
}
