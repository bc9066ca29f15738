//! The policies `in_order` and `once` at real nodes.

use std::time::Duration;

use crate::support::{
    Cluster, Frame, Nsqd, RawClient, assert_says, command, eventually, eventually_ok, mpub_body,
    set_policy, tool,
};

const RULES: &str =
    "key = '/customer'\nonce = '10m'\n[[policy]]\ntopic = '*'\nchannel = 'c'\nin_order = true";

fn order(customer: u8, step: &str) -> String {
    format!(r#"{{"customer":{customer},"step":"{step}"}}"#)
}

#[track_caller]
fn assert_silent(consumer: &mut RawClient) {
    let frame = consumer.frame_or_silence(Duration::from_millis(100));
    assert!(!matches!(frame, Frame::Message { .. }), "{frame:?}");
}

fn depth(node: &Nsqd) -> u64 {
    node.channel_stats("t", "c")["depth"].as_u64().expect("a depth")
}

#[test]
fn publishers_name_keys_and_ids_over_tcp_and_http() {
    let node = Nsqd::start(&[]);
    set_policy(&node, RULES);
    node.create_channel("t", "c");
    let mut client = node.client();
    let lines = ["PUB t key=7 id=e1", "PUB t id=e1", "PUB t id=e2 key=8"];
    client.send(&lines.map(|line| command(line, Some(line.as_bytes()))).concat());
    for _ in lines.iter() {
        client.expect_ok();
    }
    client.command("MPUB t key=7", Some(&mpub_body(&["a", "a", "b"])));
    client.expect_ok();
    node.post_ok("/pub?topic=t&id=e2", b"repeat");
    node.post_ok("/mpub?topic=t&key=8", b"c\nc");
    assert_eq!(node.post("/mpub?topic=t&id=x", b"1\n2").status, 400);
    assert_eq!(depth(&node), 5);
    let mut consumer = node.consumer("t", "c", 10);
    let mut other = node.consumer("t", "c", 0);
    let (first, ..) = consumer.message();
    let (_, _, second) = consumer.message();
    assert_eq!(second, lines[2]);
    assert_silent(&mut consumer);
    other.command("RDY 10", None);
    consumer.send(&[command("RDY 0", None), command(&format!("FIN {first}"), None)].concat());
    assert_eq!([other.take(), other.take()], ["a", "b"]);
    let metrics = node.get("/metrics").text();
    assert!(metrics.contains(r#"grapevine_once_repeats_total{topic="t"} 4"#), "{metrics}");
}

#[test]
fn a_full_queue_answers_repeats_and_refuses_the_rest() {
    let node = Nsqd::start(&[]);
    set_policy(&node, "once = '1m'\nmax_messages = 2");
    let mut client = node.client();
    client.send(
        &[b"a", b"a", b"b", b"a", b"c", b"b"].map(|body| command("PUB t", Some(body))).concat(),
    );
    for _ in 0..4 {
        client.expect_ok();
    }
    client.expect_error("E_PUB_FAILED PUB failed a queue of topic t is full");
}

#[test]
fn a_blocked_key_is_named_with_what_unblocks_it() {
    let node = Nsqd::start(&[]);
    set_policy(&node, RULES);
    let mut consumer = node.consumer("t", "c", 10);
    node.post_ok(
        "/mpub?topic=t",
        [order(7, "paid"), order(7, "sent"), "no JSON".into()].join("\n").as_bytes(),
    );
    let (id, ..) = consumer.message();
    assert_eq!(consumer.take(), "no JSON");
    consumer.command(&format!("REQ {id} 0"), None);
    let words = format!("t/c: Message {id} is blocking 1 later message with key \"7\"");
    eventually_ok("the key is named", || {
        let status = tool(&node, "status").1;
        let log = node.log();
        let is_logged = log.contains("blocks its key") && log.contains("lack the key");
        if status.starts_with(&words) && is_logged { Ok(()) } else { Err(status) }
    });
    assert!(node.get("/metrics").text().contains(r#"kind="blocked",topic="t",channel="c"} 1"#));
    assert!(node.get("/admin/topics/t/c").text().contains(&id));
    assert_says(&node, &format!("dead make -id {id} t c"), 0, "made a dead letter");
    assert_eq!(consumer.message().0, id);
    assert_eq!(consumer.take(), order(7, "sent"));
    assert_says(&node, "dead list t c", 0, "given_up");
}

/// The kill comes before the journal has the chapter with the messages.
#[test]
fn order_and_ids_survive_a_kill_with_and_without_replicas() {
    for flags in [&["-durability=fsync"][..], &["-replicas=2"]] {
        let mut cluster = Cluster::with(2, flags);
        let node = &mut cluster.nodes[0];
        set_policy(node, RULES);
        node.create_channel("t", "c");
        node.post_ok("/pub?topic=t", order(7, "created").as_bytes());
        node.kill();
        node.launch();
        let mut consumer = node.consumer("t", "c", 10);
        for step in ["paid", "created", "sent"] {
            eventually(step, || node.post("/pub?topic=t", order(7, step).as_bytes()).status == 200);
        }
        for step in ["created", "paid", "sent"] {
            assert_eq!(consumer.take(), order(7, step), "{flags:?}");
        }
        assert_silent(&mut consumer);
    }
}

#[test]
fn a_node_takes_back_what_it_handed_over_before_it_delivers_new_messages() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-min-replicas=2"]);
    let [node, other] = &mut cluster.nodes[..] else { unreachable!() };
    let publish = |node: &Nsqd, step| {
        eventually(step, || node.post("/pub?topic=t", order(7, step).as_bytes()).status == 200);
    };
    set_policy(node, RULES);
    node.create_channel("t", "c");
    publish(node, "created");
    assert!(node.terminate().success());
    other.wait_for_stat("t", "c", "depth", 1);
    node.launch();
    publish(node, "paid");
    let mut consumer = node.consumer("t", "c", 10);
    assert_eq!([consumer.take(), consumer.take()], [order(7, "created"), order(7, "paid")]);
    other.wait_for_stat("t", "c", "depth", 0);
}

#[test]
fn a_slow_consumer_of_a_channel_without_order_does_not_keep_a_writer_from_its_messages() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-min-replicas=2"]);
    let [node, other] = &mut cluster.nodes[..] else { unreachable!() };
    set_policy(node, RULES);
    for channel in ["c", "archive"] {
        node.create_channel("t", channel);
    }
    eventually("a publish", || {
        node.post("/pub?topic=t", order(7, "created").as_bytes()).status == 200
    });
    assert!(node.terminate().success());
    other.wait_for_stat("t", "archive", "depth", 1);
    let _holds_it = other.consumer("t", "archive", 1);
    other.wait_for_stat("t", "archive", "in_flight_count", 1);
    node.launch();
    assert_eq!(node.consumer("t", "c", 10).take(), order(7, "created"));
}

#[test]
fn ephemeral_topics_keep_the_order_too() {
    let node = Nsqd::start(&[]);
    set_policy(&node, RULES);
    let mut consumer = node.consumer("t#ephemeral", "c", 10);
    let all = [order(7, "a"), order(7, "b"), order(7, "a"), order(8, "a")];
    node.post_ok("/mpub?topic=t%23ephemeral", all.join("\n").as_bytes());
    assert_eq!(
        [consumer.take(), consumer.take(), consumer.take()],
        [0, 3, 1].map(|at| all[at].clone())
    );
}

#[test]
fn an_id_with_a_space_is_refused_after_the_publishes_before_it() {
    let node = Nsqd::start(&[]);
    set_policy(&node, "once = '10m'");
    node.create_channel("t", "c");
    let batch = mpub_body(&["x"]);
    for (start, body) in [("PUB t", &b"x"[..]), ("DPUB t 0", b"x"), ("MPUB t", &batch)] {
        let mut client = node.client();
        let good = command("PUB t words without a meaning", Some(start.as_bytes()));
        client.send(&[good, command(&format!("{start} id=order 1"), Some(body))].concat());
        client.expect_ok();
        let verb = start.split(' ').next().expect("a verb");
        client.expect_fatal(&format!(
            "E_INVALID {verb} unknown word \"1\"; accepted are one key= and one id=, with values \
             without spaces"
        ));
    }
    assert_eq!(depth(&node), 3);
}

#[test]
fn a_publish_with_two_values_for_a_parameter_is_refused() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    for path in ["/pub", "/mpub"] {
        for name in ["topic", "key", "id", "defer"] {
            let answer = node.post(&format!("{path}?{name}=1&{name}=2&topic=t"), b"x");
            assert_eq!(answer.status, 400);
            assert_eq!(answer.json()["message"], format!("REPEATED_ARG_{}", name.to_uppercase()));
        }
        node.post_ok(&format!("{path}?topic=t&topic=t&key=1&key=%31"), b"x");
    }
    assert_says(&node, "pub -id=1 -id=2 t x", 2, "-id has different values");
    assert_says(&node, "pub -defer=1h -defer=0s t x", 2, "-defer has different values");
    assert_eq!(depth(&node), 2);
}

#[test]
fn http_the_command_and_the_admin_tell_of_a_repeat() {
    let node = Nsqd::start(&[]);
    set_policy(&node, "once = '10m'");
    node.create_channel("t", "c");
    assert_eq!(node.post("/pub?topic=t", b"a").header("x-nsq-repeats"), None);
    let answer = node.post("/mpub?topic=t", b"a\nb\nb");
    assert_eq!(answer.header("x-nsq-repeats"), Some("2"));
    assert_eq!(answer.text(), "OK");
    assert_says(&node, "pub -id=e7,1 t broken", 0, "published");
    assert_says(&node, "pub -id=e7,1 t mended", 0, "repeat: not stored");
    let page = node.post("/admin/topics/t", b"action=publish&body=a").text();
    assert!(page.contains("The message is a duplicate"), "{page}");
    assert_eq!(node.post("/admin/topics/t", b"action=publish&body=%FC").status, 400);
    assert_eq!(depth(&node), 3);
}

/// With its seed down, the node has no list of members for the whole of `-init-grace`.
#[test]
fn a_node_that_knows_no_members_yet_stores_keys_and_ids() {
    let mut cluster = Cluster::with(2, &["-replicas=2"]);
    let [seed, node] = &mut cluster.nodes[..] else { unreachable!() };
    set_policy(node, RULES);
    node.create_channel("t", "c");
    let last_change = |node: &Nsqd| {
        let log = node.log();
        log.rsplit_once("replication stream ").map_or(String::new(), |(_, rest)| rest.to_owned())
    };
    eventually("the nodes are connected", || last_change(node).starts_with("open"));
    seed.kill();
    // Until then a stop would move the home to the seed, and publishes would wait for it.
    eventually("the death is noticed", || last_change(node).starts_with("lost"));
    node.restart();
    node.post_ok("/pub?topic=t&id=e1", b"a");
    assert_eq!(node.post("/pub?topic=t&id=e1", b"a").header("x-nsq-repeats"), Some("1"));
}

#[test]
fn a_node_that_has_just_joined_applies_the_policies_to_its_first_message() {
    let seed = Nsqd::start(&[]);
    set_policy(&seed, RULES);
    let mut node = Nsqd::prepare(&["-node-id=2"]);
    node.set_seeds(vec![seed.gossip()]);
    node.launch();
    node.post_ok("/pub?topic=t&id=e1", b"a");
    assert_eq!(node.post("/pub?topic=t&id=e1", b"a").header("x-nsq-repeats"), Some("1"));
}

#[test]
fn a_node_that_was_down_applies_new_policies_to_the_topics_that_it_has() {
    let mut cluster = Cluster::of(2);
    let [seed, node] = &mut cluster.nodes[..] else { unreachable!() };
    node.create_channel("t", "c");
    assert!(node.terminate().success());
    set_policy(seed, RULES);
    node.launch();
    node.post_ok("/pub?topic=t&id=e1", b"a");
    assert_eq!(node.post("/pub?topic=t&id=e1", b"a").header("x-nsq-repeats"), Some("1"));
}

#[test]
fn ids_of_another_pointer_or_of_a_body_make_no_repeat() {
    let mut cluster = Cluster::with(2, &["-replicas=2"]);
    let node = &mut cluster.nodes[0];
    node.create_channel("t", "c");
    let assert_stored = |node: &Nsqd, query: &str, body: &str| {
        let answer = node.post(&format!("/pub?topic=t{query}"), body.as_bytes());
        assert_eq!((answer.status, answer.header("x-nsq-repeats")), (200, None), "{body}");
    };
    set_policy(node, "once = '10m'");
    assert_stored(node, "", "42");
    assert_stored(node, "&id=42", "another body");
    set_policy(node, "once = '10m'\nid = '/event'");
    assert_stored(node, "", r#"{"event":7,"order":1}"#);
    set_policy(node, "once = '10m'\nid = '/order'");
    node.kill();
    node.launch();
    assert_stored(node, "", r#"{"event":8,"order":7}"#);
}

#[test]
fn a_repeat_waits_for_the_replicas_of_its_own_message_only() {
    let mut cluster = Cluster::with(2, &["-replicas=2", "-min-replicas=2"]);
    let [node, replica] = &mut cluster.nodes[..] else { unreachable!() };
    set_policy(node, "once = '10m'");
    node.create_channel("t", "c");
    let status = |node: &Nsqd, id: &str| node.post(&format!("/pub?topic=t&id={id}"), b"x").status;
    eventually("a publish gets its replica", || status(node, "replicated") == 200);
    // A home holds publishes back until a node that has just joined has answered it.
    eventually("the replica follows the home", || status(replica, "replicated") == 200);
    replica.freeze();
    let mut publisher = node.client();
    let lines = ["PUB t id=finished", "PUB t id=unfinished"];
    publisher.send(&lines.map(|line| command(line, Some(line.as_bytes()))).concat());
    publisher.expect_error("E_PUB_FAILED PUB failed not enough replicas");
    replica.kill();
    let mut consumer = node.consumer("t", "c", 10);
    consumer.message();
    assert_eq!(consumer.take(), lines[0]);
    assert_eq!(status(node, "finished"), 200);
    assert_eq!(status(node, "replicated"), 200);
    assert_eq!(status(node, "unfinished"), 503);
}
