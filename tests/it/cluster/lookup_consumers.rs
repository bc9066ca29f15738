//! A library that has asked a lookup also gets the messages of the nodes that it does not serve.

use std::time::Duration;

use super::late_channels::channels;
use crate::support::{
    Cluster, Frame, Nsqd, RawClient, eventually, for_a_while, request, set_policy,
};

const GO_NSQ: &str = "Accept: application/vnd.nsq; version=1.0";

const AUTH_FILE: &str = r#"
[[client]]
secret = "correct-horse"
permit = [{ topic = ".*", channels = [".*"], permissions = ["subscribe"] }]
"#;

/// Checks that nothing comes for longer than a leg needs to open and bring a message.
#[track_caller]
fn assert_silent(client: &mut RawClient) {
    assert_eq!(client.frame_or_silence(Duration::from_millis(700)), Frame::Silence);
}

fn cluster(count: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(count, flags);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
    }
    let all = Vec::from_iter(0..count);
    cluster.wait_for_lookup("t", &all, &all);
    cluster
}

fn look_up(node: &Nsqd, header: &str) {
    request(&node.lookup_http(), "GET", "/lookup?topic=t", &[header], b"").expect("an answer");
}

/// Asks the last node, and subscribes only at the first one.
fn lookup_consumer(cluster: &Cluster, channel: &str, rdy: u32) -> RawClient {
    look_up(cluster.nodes.last().expect("a node"), GO_NSQ);
    cluster.nodes[0].consumer("t", channel, rdy)
}

fn add_node<'a>(cluster: &'a mut Cluster, flags: &[&str]) -> &'a Nsqd {
    let mut node = Nsqd::prepare(flags);
    node.set_seeds(vec![cluster.nodes[0].gossip()]);
    node.launch();
    cluster.nodes.push(node);
    cluster.nodes.last().expect("a node")
}

fn legs(node: &Nsqd, channel: &str) -> usize {
    node.channel_stats("t", channel)["legs"].as_array().map_or(0, Vec::len)
}

fn has_reached(node: &Nsqd, limit: &str) -> bool {
    let series = format!("grapevine_leg_limits_total{{limit=\"{limit}\"}} ");
    let page = node.get("/metrics").text();
    page.lines().find_map(|line| line.strip_prefix(&series)).expect("the series") != "0"
}

#[test]
fn a_node_that_is_new_or_has_restarted_is_served_without_a_poll() {
    let mut cluster = cluster(2, &[]);
    let mut client = lookup_consumer(&cluster, "c", 50);
    cluster.nodes[1].post_ok("/pub?topic=t", b"listed");
    add_node(&mut cluster, &[]).post_ok("/pub?topic=t", b"new");
    assert_eq!(client.take(), "new");
    cluster.nodes[0].post_ok("/pub?topic=t", b"own");
    assert_eq!(client.take(), "own");

    // The library has found this node, and has lost its connection only now.
    cluster.nodes[1].kill();
    cluster.nodes[1].launch();
    assert_eq!(client.take(), "listed");
}

#[test]
fn a_single_ready_serves_all_nodes_one_message_at_a_time_and_ready_0_stops_them() {
    let cluster = cluster(3, &[]);
    let mut client = lookup_consumer(&cluster, "c", 1);
    for node in &cluster.nodes {
        node.post_ok("/pub?topic=t", b"x");
    }
    let (id, ..) = client.message();
    assert_silent(&mut client);
    client.send(format!("RDY 0\nFIN {id}\n").as_bytes());
    assert_silent(&mut client);

    client.command("RDY 1", None);
    for _ in 0..2 {
        let (id, attempts, _) = client.message();
        assert_eq!(attempts, 1);
        client.command(&format!("FIN {id}"), None);
    }
}

#[test]
fn a_message_of_the_own_subscription_or_of_a_dead_node_keeps_its_credit() {
    let mut cluster = cluster(1, &[]);
    let mut client = lookup_consumer(&cluster, "c", 1);
    cluster.nodes[0].post_ok("/pub?topic=t", b"own");
    let (id, ..) = client.message();
    add_node(&mut cluster, &[]).post_ok("/pub?topic=t", b"other");
    eventually("the leg is open", || legs(&cluster.nodes[1], "c") == 1);
    assert_silent(&mut client);
    client.command(&format!("FIN {id}"), None);

    let (id, ..) = client.message();
    cluster.nodes[1].kill();
    cluster.wait_for_lookup("t", &[0], &[0]);
    cluster.nodes[0].post_ok("/pub?topic=t", b"next");
    assert_silent(&mut client);
    // This answer is in vain, and gets no error.
    client.command(&format!("FIN {id}"), None);
    assert_eq!(client.take(), "next");

    cluster.nodes[1].launch();
    assert_eq!(client.take(), "other");
}

#[test]
fn legs_end_with_a_higher_ready_and_the_connection_goes_on() {
    let cluster = cluster(2, &[]);
    let mut client = lookup_consumer(&cluster, "c", 1);
    cluster.nodes[1].post_ok("/pub?topic=t", b"x");
    let (id, ..) = client.message();
    client.send(format!("RDY 5\nFIN {id}\n").as_bytes());
    eventually("the legs have ended", || cluster.nodes.iter().all(|it| legs(it, "c") == 0));
    cluster.nodes[1].wait_for_stat("t", "c", "in_flight_count", 0);
    assert_eq!(cluster.nodes[1].channel_stats("t", "c")["depth"], 0);

    cluster.nodes[0].post_ok("/pub?topic=t", b"own");
    assert_eq!(client.take(), "own");
}

#[test]
fn the_statistics_count_a_lookup_consumer_only_where_it_is_connected() {
    let cluster = cluster(2, &[]);
    let mut client = lookup_consumer(&cluster, "c", 1);
    cluster.nodes[1].post_ok("/pub?topic=t", b"x");
    assert_eq!(client.take(), "x");

    let clients = |node: &Nsqd| node.channel_stats("t", "c")["clients"].clone();
    eventually("its row has the message", || clients(&cluster.nodes[0])[0]["finish_count"] == 1);
    let row = &clients(&cluster.nodes[0])[0];
    assert!(row["ready_count"] == 1 && row["message_count"] == 1, "{row}");
    for (node, count) in cluster.nodes.iter().zip([1, 0]) {
        assert_eq!(node.channel_stats("t", "c")["client_count"], count);
        assert_eq!((clients(node).as_array().map(Vec::len), legs(node, "c")), (Some(count), 1));
    }
}

#[test]
fn a_consumer_gets_no_leg_after_a_mere_look_or_with_the_scope_of_a_node() {
    let cluster = cluster(2, &[]);
    cluster.nodes[1].post_ok("/pub?topic=t", b"x");
    look_up(&cluster.nodes[0], "User-Agent: curl/8.0");
    let mut fixed = cluster.nodes[0].consumer("t", "c", 1);
    assert_silent(&mut fixed);

    set_policy(&cluster.nodes[0], "scope = 'node'");
    let mut of_shard = lookup_consumer(&cluster, "c", 1);
    assert_silent(&mut of_shard);
    assert_eq!(legs(&cluster.nodes[1], "c"), 0);
}

#[test]
fn no_leg_brings_a_deleted_channel_or_topic_back() {
    for channel in ["c", "e#ephemeral"] {
        let cluster = cluster(2, &[]);
        let _client = lookup_consumer(&cluster, channel, 1);
        let other = &cluster.nodes[1];
        let has_channel = || channels(other).iter().any(|it| it == channel);
        eventually("the leg is open", || has_channel() && legs(other, channel) == 1);

        let query = format!("topic=t&channel={}", channel.replace('#', "%23"));
        other.post_ok(&format!("/channel/delete?{query}"), b"");
        for_a_while(Duration::from_secs(1), "the channel stays deleted", || !has_channel());
        other.post_ok("/topic/delete?topic=t", b"");
        let has_topic = || other.get("/stats?format=json").json()["topics"][0].is_object();
        for_a_while(Duration::from_secs(1), "the topic stays deleted", || !has_topic());
    }
}

#[test]
fn a_limit_of_consumers_keeps_legs_away_and_is_counted() {
    let mut cluster = cluster(1, &[]);
    let mut client = lookup_consumer(&cluster, "c", 1);
    let limited = add_node(&mut cluster, &["-max-channel-consumers=1"]);
    limited.post_ok("/pub?topic=t", b"x");
    eventually("it refuses the leg", || has_reached(limited, "channel_consumers"));
    assert_eq!(limited.consumer("t", "c", 1).take(), "x");

    cluster.nodes[0].post_ok("/pub?topic=t", b"own");
    assert_eq!(client.take(), "own");
}

#[test]
fn a_leg_needs_the_secret_that_its_node_requires_and_then_a_gossip_key() {
    let folder = tempfile::tempdir().expect("a folder");
    let flag = |name: &str, text: String| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("a file");
        format!("-{name}={}", path.display())
    };
    let auth = flag("auth-file", AUTH_FILE.to_owned());
    let key = format!("[[key]]\nid = 1\nkey = \"{}\"\nuse = true\n", "01".repeat(32));
    let key = flag("gossip-key-file", key);

    let cases: [(&[&str], &[&str], bool); 3] = [
        (&[&auth, &key], &[&auth, &key], true),
        (&[&auth], &[&auth], false),
        (&[&key], &[&auth, &key], false),
    ];
    for (own_flags, other_flags, gets_leg) in cases {
        let mut cluster = cluster(1, own_flags);
        add_node(&mut cluster, other_flags).post_ok("/pub?topic=t", b"x");
        look_up(&cluster.nodes[0], GO_NSQ);
        let mut client = cluster.nodes[0].client();
        if own_flags.contains(&auth.as_str()) {
            client.command("AUTH", Some(b"correct-horse"));
            assert!(matches!(client.frame(), Frame::Response(_)));
        }
        client.send(b"SUB t c\nRDY 1\n");
        client.expect_ok();
        if gets_leg {
            assert_eq!(client.take(), "x");
        } else {
            eventually("it is counted", || {
                cluster.nodes.iter().any(|it| has_reached(it, "security"))
            });
            assert_silent(&mut client);
        }
    }
}
