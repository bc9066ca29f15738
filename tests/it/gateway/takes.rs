//! Takes over HTTP serve all nodes, whatever one of them does.

use std::time::Instant;

use super::*;

/// The messages of a take at `address`, which must not wait until a request to a node times out.
#[track_caller]
fn taken_in_time(address: &str, query: &str) -> Vec<Value> {
    let request_timeout = Duration::from_secs(5);
    let began = Instant::now();
    let answer = post(address, &format!("/message/take?topic=t&channel=c&{query}"), b"");
    let answer = answer.expect("an answer");
    assert!(began.elapsed() < request_timeout, "{query}: {:?}", began.elapsed());
    answer.json()["messages"].as_array().unwrap_or_else(|| panic!("{}", answer.text())).clone()
}

#[test]
fn nodes_with_a_backlog_take_turns_in_any_zone() {
    let mut cluster = cluster(2, &["-topology-zone=near"]);
    let mut far = Nsqd::prepare(&["-topology-zone=far"]);
    far.set_seeds(vec![cluster.nodes[0].gossip()]);
    far.launch();
    far.create_channel("t", "c");
    cluster.nodes.push(far);
    cluster.wait_for_lookup("t", &[0], &[0, 1, 2]);
    for (number, node) in cluster.nodes.iter().enumerate() {
        node.post_ok("/mpub?topic=t", format!("{number}\n").repeat(20).as_bytes());
    }
    let body = |_| taken(&cluster.nodes[0], "wait=1m").remove(0)["body"].to_string();
    assert_eq!(BTreeSet::from_iter((0..6).map(body)).len(), 3);
}

#[test]
fn a_take_ends_in_time_while_nodes_hang_and_they_are_named() {
    let mut cluster = cluster(1, &[]);
    let silent = [silent_port(), silent_port()];
    for (_, port) in &silent {
        add_node_at(&mut cluster, *port, *port);
    }
    let near = &cluster.nodes[0];
    let (_program, outside) = standalone(near);
    for address in [near.http(), outside] {
        for _ in 0..3 {
            near.post_ok("/pub?topic=t", b"x");
            let message = taken_in_time(&address, "count=10&wait=1m").remove(0);
            let receipt = message["receipt"].as_str().unwrap();
            assert_eq!(post(&address, "/message/finish", receipt.as_bytes()).unwrap().status, 200);
        }
        for query in ["wait=1s", "wait=0s"] {
            assert!(taken_in_time(&address, query).is_empty());
        }
    }
    for (_, port) in &silent {
        assert_named(near, *port);
    }
}

#[track_caller]
fn assert_named(node: &Nsqd, port: u16) {
    let names = |line: &str| line.contains("cannot reach") && line.contains(&format!(":{port}"));
    eventually("the log names the node", || node.log().lines().any(names));
}

#[test]
fn a_node_whose_ports_are_closed_is_named_for_takes_and_for_legs() {
    let mut cluster = cluster(1, &[]);
    let closed = [Port::reserve(), Port::reserve()];
    let [tcp_port, http_port] = closed.each_ref().map(Port::number);
    add_node_at(&mut cluster, tcp_port, http_port);
    let near = &cluster.nodes[0];
    let _client = consumer(near, 1);
    assert_named(near, tcp_port);
    assert!(taken(near, "").is_empty());
    assert_named(near, http_port);
    let trouble = format!("cannot reach a node at 127.0.0.1:{tcp_port}");
    let is_trouble = || near.get("/health/report").text().contains(&trouble);
    eventually("a long failure is a trouble", is_trouble);
}

#[test]
fn a_message_that_a_node_hands_out_too_late_comes_again_before_its_timeout() {
    let cluster = cluster(2, &["-gossip-profile=wan"]);
    let near = &cluster.nodes[0];
    let far = &cluster.nodes[1];
    far.post_ok("/pub?topic=t", b"late");
    far.freeze();
    assert!(taken(near, "wait=200ms&timeout=10m").is_empty());
    far.thaw();
    let message = taken(near, "wait=1m").remove(0);
    assert_eq!((&message["body"], &message["attempts"]), (&json!("late"), &json!(1)));
}

#[test]
fn a_message_that_no_consumer_has_seen_keeps_its_attempt_and_its_place() {
    for rule in ["in_order = false", "in_order = true"] {
        let mut node = Nsqd::start(&[]);
        set_policy(&node, &format!("channel = 'c'\nmax_attempts = 1\n{rule}"));
        node.create_channel("t", "c");
        node.post_ok("/pub?topic=t", b"first");
        for round in 0..4 {
            let message = taken(&node, "wait=1m").remove(0);
            assert_eq!((&message["body"], &message["attempts"]), (&json!("first"), &json!(1)));
            if round == 0 && rule.ends_with("true") {
                node.post_ok("/pub?topic=t", b"second");
            }
            let receipt = message["receipt"].as_str().unwrap().as_bytes();
            let path = "/message/requeue?scope=node&unseen=true";
            assert_eq!(node.post(path, receipt).json()["done"], 1);
            assert_eq!(node.post(path, receipt).json()["message"], "NOT_IN_FLIGHT");
            if round == 2 {
                node.restart();
            }
        }
    }
}

#[test]
fn a_node_takes_nothing_for_a_gateway_that_has_given_up() {
    let cluster = cluster(1, &[]);
    let node = &cluster.nodes[0];
    node.post_ok("/pub?topic=t", b"x");
    let (_program, outside) = standalone(node);
    assert_eq!(post(&outside, "/pub?topic=t", b"y").unwrap().status, 200);
    node.freeze();
    let answer = post(&outside, "/message/take?topic=t&channel=c&wait=1s", b"").unwrap();
    assert_eq!(answer.json()["message"], "NODE_UNREACHABLE");
    // The gateway closes its connection in the background, and has done so by its next answer.
    assert_eq!(crate::support::get(&outside, "/lookup?topic=t").unwrap().status, 200);
    node.thaw();
    let takes_none = || node.channel_stats("t", "c")["in_flight_count"] == 0;
    for_a_while(Duration::from_millis(500), "no message is in flight", takes_none);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_take_serves_other_nodes_while_the_own_disk_hangs() {
    let disk = crate::support::Trouble::new("HANGS=\".seg\"");
    let near = disk.node();
    let mut far = Nsqd::prepare(&[]);
    far.set_seeds(vec![near.gossip()]);
    far.launch();
    let cluster = Cluster { nodes: vec![near, far] };
    for node in &cluster.nodes {
        node.create_channel("t", "c");
        node.post_ok("/pub?topic=t", b"x");
    }
    cluster.wait_for_lookup("t", &[0], &[0, 1]);
    let near = &cluster.nodes[0];
    let mut publisher = near.client();
    disk.begin();
    publisher.command("PUB t", Some(b"x"));
    eventually("the disk is slow", || near.log().contains("the disk is slow"));
    assert_eq!(taken(near, "count=9&wait=1m").len(), 1);
    assert!(taken(near, "wait=1s").is_empty());
    disk.end();
}

#[test]
fn a_batch_is_filled_by_the_real_sizes_of_the_messages_of_all_nodes() {
    let cluster = cluster(2, &["-max-msg-size=30000", "-max-body-size=30000"]);
    let near = &cluster.nodes[0];
    for node in &cluster.nodes {
        node.post_ok("/mpub?topic=t", &b"x\n".repeat(50));
    }
    assert_eq!(taken(near, "count=100&wait=1m").len(), 100);

    // Each `<` takes six bytes in the answer, so two of these fit, and three do not.
    for node in cluster.nodes.iter().cycle().take(6) {
        node.post_ok("/pub?topic=t", &[b'<'; 2_000]);
    }
    for _ in 0..3 {
        let messages = taken(near, "count=100&wait=1m");
        assert_eq!(Vec::from_iter(messages.iter().map(|it| &it["attempts"])), [1, 1]);
    }
    near.post_ok("/pub?topic=t", &[b'x'; 30_000]);
    assert_eq!(taken(near, "count=100").len(), 1, "a message that never fits comes alone");
}
