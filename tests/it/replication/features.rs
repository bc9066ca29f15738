//! Features together with replication: dead letters, pauses, deletions, long delays.

use serde_json::Value;

use crate::replication::replicas::wait_for_replicas;
use crate::support::{Cluster, Nsqd, eventually, request, socket_folder};

/// Two nodes with this policy. The first has topic `t` with channel `c`.
fn pair(policy: &str, flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(2, &[&["-replicas=2", "-takeover-after=1s"], flags].concat());
    let changed =
        request(&cluster.nodes[0].http(), "PUT", "/config/policy", &[], policy.as_bytes());
    assert_eq!(changed.expect("an answer").status, 200);
    cluster.nodes[0].create_channel("t", "c");
    wait_for_replicas(&cluster.nodes[0], "first");
    cluster
}

fn chapters(node: &Nsqd, topic: &str) -> Vec<Value> {
    let replicas = node.get(&format!("/replicas?topic={topic}")).json();
    replicas["chapters"].as_array().cloned().unwrap_or_default()
}

fn take(node: &Nsqd, channel: &str, count: usize) -> Vec<String> {
    let mut consumer = node.consumer("t", channel, 100);
    let bodies = (0..count).map(|_| consumer.take()).collect();
    node.wait_for_stat("t", channel, "in_flight_count", 0);
    bodies
}

#[test]
fn a_dead_letter_outlives_its_node_with_its_reason() {
    let mut cluster = pair("[[policy]]\ntopic = \"t\"\nchannel = \"c\"\nmax_attempts = 1\n", &[]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    first.post_ok("/pub?topic=t", b"poison");
    let mut consumer = first.consumer("t", "c", 1);
    let (id, ..) = consumer.message();
    consumer.command(&format!("REQ {id} 0"), None);
    let letter = |node: &Nsqd| node.get("/dead?topic=t&channel=c").json()["letters"][0].clone();
    eventually("the letter has a replica, and the message is finished", || {
        let is_finished = chapters(heir, "t").iter().all(|it| it["finished"] == it["messages"]);
        is_finished && chapters(heir, "t.c.dead").iter().any(|it| it["messages"] == 1)
    });
    let before = letter(first);
    assert_eq!((&before["body"], &before["attempts"]), (&"poison".into(), &1.into()));
    first.kill();
    eventually("the letter is there", || letter(heir) == before);
    heir.create_channel("t", "c");
    heir.post_ok("/dead/return?topic=t&channel=c", b"");
    assert_eq!(take(heir, "c", 1), ["poison"]);
}

#[test]
fn a_failover_keeps_the_pause_of_a_channel() {
    let mut cluster = pair("# none\n", &[]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    first.post_ok("/channel/pause?topic=t&channel=c", b"");
    first.post_ok("/pub?topic=t", b"waits");
    first.kill();
    eventually("the failover", || heir.channel_stats("t", "c")["depth"] == 1);
    assert_eq!(heir.channel_stats("t", "c")["paused"], true);
}

#[test]
fn a_deleted_topic_comes_back_only_on_request() {
    let mut cluster = pair("# none\n", &[]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    first.post_ok("/pub?topic=t", b"kept");
    first.freeze();
    heir.post_ok("/topic/create?topic=t", b"");
    heir.post_ok("/topic/delete?topic=t", b"");
    first.kill();
    eventually("it is listed", || {
        chapters(heir, "t").iter().any(|chapter| chapter["deleted"] == true)
    });
    assert!(heir.channel_stats("t", "c").is_null());
    let writer = chapters(heir, "t")[0]["writer"].as_str().expect("an id").to_owned();
    assert_eq!(heir.post(&format!("/replicas/serve?node={writer}"), b"").status, 200);
    eventually("it is served", || heir.channel_stats("t", "c")["depth"] == 1);
}

#[test]
fn a_long_delay_keeps_no_old_files_and_its_replica() {
    let mut cluster = pair("# none\n", &["-max-bytes-per-file=10000"]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    first.post_ok("/pub?topic=t&defer=3000000", b"late");
    let old = chapters(first, "t")[0]["number"].clone();
    for _ in 0..20 {
        first.post_ok("/mpub?topic=t", format!("{}\n", "x".repeat(200)).repeat(50).as_bytes());
        take(first, "c", 50);
    }
    eventually("the old chapter is gone", || {
        chapters(heir, "t").iter().all(|chapter| chapter["number"] != old)
    });
    first.kill();
    eventually("the failover", || heir.channel_stats("t", "c")["deferred_count"] == 1);
}

#[test]
fn nodes_that_serve_tcp_on_unix_sockets_have_replicas_too() {
    let folder = socket_folder();
    let prepare = |name: &str| {
        let socket = format!("-tcp-address={}", folder.path().join(name).display());
        Nsqd::prepare(&["-replicas=2", &socket])
    };
    let mut first = prepare("first");
    first.launch();
    let mut second = prepare("second");
    second.set_seeds(vec![first.gossip()]);
    second.launch();
    wait_for_replicas(&first, "t");
}

#[test]
fn a_deferred_message_in_a_long_chapter_stays_deferred_after_a_failover_and_a_restart() {
    // A failover does not search a chapter that is this long, compared with its files.
    let mut cluster = pair("# none\n", &["-max-bytes-per-file=10000"]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    let body = "x".repeat(200);
    first.post_ok("/mpub?topic=t", format!("{body}\n").repeat(10).as_bytes());
    first.post_ok("/pub?topic=t&defer=3000000", b"late");
    first.post_ok("/pub?topic=t", b"last");
    first.kill();
    // The deferred one counts as waiting, unless the first node has had the time to report it.
    eventually("the failover", || {
        let channel = &heir.get("/stats?format=json&topic=t").json()["topics"][0]["channels"][0];
        let count = |field: &str| channel[field].as_u64().unwrap_or(0);
        count("depth") + count("deferred_count") == 12
    });
    heir.restart();
    assert_eq!(take(heir, "c", 11), [vec![body.as_str(); 10], vec!["last"]].concat());
    heir.wait_for_stat("t", "c", "deferred_count", 1);
}
