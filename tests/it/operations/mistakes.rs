//! A mistake of an operator or of the surroundings costs no message and no setting, and is named.

use crate::support::{
    Cluster, Nsqd, Port, Trouble, assert_says, command, eventually, policy, post, set_policy,
};

#[track_caller]
fn wait_for_metric(node: &Nsqd, line: &str) {
    eventually(line, || node.get("/metrics").text().lines().any(|it| it == line));
}

#[test]
fn commands_count_before_they_drop() {
    let cluster = Cluster::of(2);
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        node.post_ok("/mpub?topic=t", b"1\n2\n3");
    }
    cluster.wait_for_lookup("t", &[0], &[0, 1]);
    let node = &cluster.nodes[0];
    let shown = cluster.nodes[1].get("/channel/peek?topic=t&channel=c").json();
    let id = shown["messages"][1]["id"].as_str().expect("an id");
    assert_says(node, "seek t c 1a2b3c4d5e6f0001", 1, "MESSAGE_NOT_FOUND");
    assert_says(node, &format!("seek t c {id}"), 0, "no messages dropped, 3 messages waiting");
    assert_says(node, "seek -dry-run t c newest", 0, "would be moved: 3 messages dropped");
    assert_says(node, "empty t c", 1, "drops 6 unfinished messages");
    assert_says(node, &format!("seek -drop t c {id}"), 1, "-yes");
    assert_says(
        node,
        &format!("seek -drop -yes t c {id}"),
        0,
        "1 message dropped, 2 messages waiting",
    );
    assert_says(node, "delete t", 1, "drops 2 unfinished messages");
    assert_says(node, "delete -yes t", 0, "deleted: 2 messages dropped");
}

#[test]
fn a_policy_file_counts_when_its_text_changes() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |text: &str| std::fs::write(&file, text).expect("written");
    let [one, two, three] = [1, 2, 3].map(|max| policy(&format!("max_messages = {max}")));
    write(&one);
    let mut node = Nsqd::start(&[&format!("-policy-file={}", file.path().display())]);
    set_policy(&node, "max_messages = 2");
    for (text, in_force) in [(&*one, &two), ("", &two), (&three, &three)] {
        node.terminate();
        write(text);
        node.launch();
        assert_eq!(node.get("/config/policy").text(), *in_force);
    }
}

#[test]
fn pipelined_publishes_fill_a_queue_and_counters_begin_at_zero() {
    let node = Nsqd::start(&["-max-metrics-names=2"]);
    set_policy(&node, "max_messages = 5");
    node.create_channel("t", "c");
    let _tail = node.consumer("t", "a#ephemeral", 0);
    wait_for_metric(&node, r#"grapevine_rejected_messages_total{topic="t"} 0"#);
    let mut client = node.client();
    client.send(&command("PUB t", Some(b"x")).repeat(8));
    for _ in 0..5 {
        client.expect_ok();
    }
    client.expect_error("E_PUB_FAILED PUB failed a queue of topic t is full");
    wait_for_metric(&node, r#"grapevine_channel_depth_messages{topic="t",channel="c"} 5"#);
}

#[test]
fn a_name_outlives_the_node_that_was_asked() {
    let mut cluster = Cluster::of(2);
    post(&cluster.nodes[1].lookup_http(), "/channel/create?topic=t&channel=c", b"").expect("made");
    cluster.wait_until_agreed();
    cluster.nodes[1].terminate();
    let node = &mut cluster.nodes[0];
    wait_for_metric(node, r#"grapevine_gossip_members{state="left"} 1"#);
    node.restart();
    assert_eq!(node.get("/channels?topic=t").json()["channels"][0], "c");
}

#[test]
fn a_killed_member_is_down_until_it_is_forgotten() {
    let mut cluster = Cluster::of(3);
    cluster.nodes[2].restart();
    cluster.wait_until_known(&[0, 1, 2]);
    let view = cluster.nodes[2].get("/members").json();
    let forget = format!("/members/forget?node={}", view["node"].as_str().expect("an id"));
    assert_eq!(cluster.nodes[0].post(&forget, b"").status, 400);
    cluster.nodes[2].kill();
    for node in &cluster.nodes[..2] {
        wait_for_metric(node, r#"grapevine_gossip_members{state="down"} 1"#);
    }
    cluster.nodes[0].post_ok(&forget, b"");
    wait_for_metric(&cluster.nodes[1], r#"grapevine_gossip_members{state="down"} 0"#);
}

#[test]
fn status_names_seeds_and_replicas_that_are_missing() {
    let other = Nsqd::start(&["-cluster-name=other"]);
    let mut node = Nsqd::prepare(&["-replicas=2", "-init-grace=1ms"]);
    let nowhere = Port::reserve();
    node.set_seeds(vec![other.gossip(), nowhere.address()]);
    node.launch();
    node.post_ok("/pub?topic=t", b"x");
    wait_for_metric(&node, "grapevine_gossip_troubles 2");
    for text in ["refuses this node", "does not answer", "1 message has fewer replicas"] {
        assert_says(&node, "status", 1, text);
    }
    assert_eq!(node.get("/health/ready").status, 503);
}

#[test]
fn a_node_that_refuses_every_publish_is_not_ready() {
    for flags in [&["-max-disk-bytes=1"][..], &["-replicas=2", "-min-replicas=2"]] {
        let node = Nsqd::start(flags);
        node.post("/pub?topic=t", b"x");
        wait_for_metric(&node, "grapevine_ready 0");
        assert!(node.get("/health/ready").text().ends_with("publishes are refused"));
    }
}

#[test]
fn with_replicas_a_pause_keeps_messages_for_the_channels_at_its_end() {
    let mut node = Nsqd::start(&["-replicas=2"]);
    node.create_channel("t", "old");
    node.post_ok("/topic/pause?topic=t", b"");
    node.post_ok("/pub?topic=t", b"x");
    node.post_ok("/channel/delete?topic=t&channel=old", b"");
    node.restart();
    let mut consumers = ["a", "b"].map(|channel| node.consumer("t", channel, 1));
    node.post_ok("/topic/unpause?topic=t", b"");
    assert_eq!(consumers.each_mut().map(|consumer| consumer.take()), ["x", "x"]);
}

#[test]
fn with_replicas_an_ephemeral_channel_keeps_what_others_have_finished() {
    let node = Nsqd::start(&["-replicas=2"]);
    let mut durable = node.consumer("t", "c", 1);
    let mut tail = node.consumer("t", "e#ephemeral", 0);
    node.post_ok("/pub?topic=t", b"x");
    durable.take();
    node.create_channel("t", "ends-the-part");
    node.post_ok("/channel/delete?topic=t&channel=ends-the-part", b"");
    wait_for_metric(&node, r#"grapevine_replica_chapters{role="serving"} 0"#);
    tail.command("RDY 1", None);
    assert_eq!(tail.take(), "x");
    eventually("the files go", || !node.data_path().join("chapters/t.topic").exists());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_step_of_the_clock_ends_delays_and_expires_nothing_also_after_a_restart() {
    let clock = Trouble::new("CLOCK_AHEAD=7200");
    let mut node = clock.node();
    set_policy(&node, "message_ttl = '1h'");
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"x");
    node.post_ok("/pub?topic=t&defer=3000000", b"x");
    let started = |node: &Nsqd| node.get("/info").json()["start_time"].as_i64().expect("a time");
    let before = started(&node);
    clock.begin();
    node.wait_for_stat("t", "c", "depth", 2);
    assert!((started(&node) - before).abs_diff(7200) <= 1);
    node.restart();
    let mut consumer = node.consumer("t", "c", 1);
    assert_eq!([consumer.take(), consumer.take()], ["x", "x"]);
}

#[test]
fn a_web_server_in_place_of_an_nsqlookupd_holds_up_no_topic() {
    let web = Nsqd::start(&[]);
    let node = Nsqd::start(&[&format!("-lookupd-tcp-address={}", web.http()), "-init-grace=1h"]);
    node.post_ok("/pub?topic=t", b"x");
}

#[test]
fn the_admin_counts_before_a_replay_also_if_its_node_has_no_address() {
    let node = Nsqd::start(&["-broadcast-http-port=1"]);
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"1\n2");
    let page = node.post("/admin/topics/t/c", b"action=seek&to=newest&preview=true").text();
    assert!(page.contains("dropped permanently: 2"), "{page}");
    assert_eq!(node.channel_stats("t", "c")["depth"], 2);
}

#[test]
fn the_messages_of_a_pause_reach_all_channels_after_a_failover() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-min-replicas=2", "-takeover-after=1s"]);
    let [first, heir] = &mut cluster.nodes[..] else { panic!("two nodes") };
    for channel in ["a", "b"].iter() {
        first.create_channel("t", channel);
    }
    first.post_ok("/topic/pause?topic=t", b"");
    eventually("a replica", || first.post("/pub?topic=t", b"x").status == 200);
    eventually("both channels", || heir.get("/channels?topic=t").text().contains(r#""a","b""#));
    first.kill();
    cluster.wait_for_lookup("t", &[1], &[1]);
    let topic = || cluster.nodes[1].get("/stats?format=json&topic=t").json()["topics"][0].clone();
    eventually("the backlog", || topic()["depth"] == 1 && topic()["paused"] == true);
    cluster.nodes[1].post_ok("/topic/unpause?topic=t", b"");
    for channel in ["a", "b"] {
        assert_eq!(cluster.nodes[1].consumer("t", channel, 1).take(), "x");
    }
}

#[test]
fn a_dash_is_not_published_in_place_of_standard_input() {
    let node = crate::support::Nsqd::start(&[]);
    crate::support::assert_says(&node, "pub t -", 2, "leave out the dash: grapevine pub t < FILE");
}
