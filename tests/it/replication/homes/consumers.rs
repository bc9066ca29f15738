//! Consumers that get their messages from the home through a leg.

use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use super::{GatewayPorts, Homed};
use crate::support::{
    Certificates, Frame, Nsqd, Port, RawClient, command_of, eventually, post, request, set_policy,
};

fn subscribed(mut client: RawClient, rdy: u32) -> RawClient {
    client.command("SUB t c", None);
    client.expect_ok();
    client.command(&format!("RDY {rdy}"), None);
    client
}

fn publish(node: &Nsqd, body: &str) {
    node.post_ok("/pub?topic=t", body.as_bytes());
}

/// `grapevine gateway`, until it is dropped.
struct Standalone(Child);

impl Drop for Standalone {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_consumer_that_moves_one_credit_between_the_nodes_gets_messages_at_each() {
    let homed = Homed::with(2, &[]);
    let mut connections = [0, 1, 2].map(|index| homed.node(index).consumer("t", "c", 0));
    assert_eq!(homed.node(0).channel_stats("t", "c")["client_count"], 3);
    homed.node(1).post_ok("/mpub?topic=t", b"0\n1\n2\n3\n4\n5");
    for number in 0..6 {
        let connection = &mut connections[number % 3];
        connection.command("RDY 1", None);
        let (id, attempts, body) = connection.message();
        assert_eq!((attempts, body), (1, number.to_string()));
        connection.send(format!("RDY 0\nFIN {id}\n").as_bytes());
    }
    homed.node(0).wait_for_stat("t", "c", "in_flight_count", 0);
    connections[1].command("FIN 0123456789abcdef", None);
    connections[1].expect_error("E_FIN_FAILED FIN 0123456789abcdef failed ID not in flight");
}

#[test]
fn consumers_keep_their_connections_and_their_rdy_while_the_home_moves_and_returns() {
    let homed = Homed::with(1, &[]);
    let mut at_old = homed.node(0).consumer("t", "c", 1);
    let mut at_new = homed.node(1).consumer("t", "other", 1);
    publish(homed.node(0), "held");
    let (id, ..) = at_old.message();
    assert_eq!(at_new.take(), "held");
    homed.node(0).post_ok("/drain", b"");
    at_old.command(&format!("FIN {id}"), None);
    let mut count = 0;
    let mut pass_until_home_is = |index: usize| {
        let stored = || homed.node(index).channel_stats("t", "c")["message_count"].as_u64();
        let mut in_a_row = 0;
        eventually("the home has moved", || {
            let before = stored();
            count += 1;
            publish(homed.node(index), &count.to_string());
            assert_eq!([at_old.take(), at_new.take()], [(); 2].map(|()| count.to_string()));
            in_a_row = if stored() > before { in_a_row + 1 } else { 0 };
            in_a_row == 3
        });
    };
    pass_until_home_is(1);
    homed.node(0).post_ok("/undrain", b"");
    homed.node(1).post_ok("/drain", b"");
    pass_until_home_is(0);
}

#[test]
fn a_leg_follows_the_home_that_replaces_a_dead_one() {
    let mut homed = Homed::with(2, &["-replicas=3", "-takeover-after=2s"]);
    let mut first = homed.node(1).consumer("t", "one#ephemeral", 1);
    let mut second = homed.node(2).consumer("t", "two", 1);
    publish(homed.node(0), "before");
    assert_eq!([first.take(), second.take()], ["before"; 2]);
    homed.cluster.nodes[0].kill();
    // An ephemeral channel begins at the new home when the leg arrives there.
    let mut number = 0;
    eventually("the ephemeral channel gets messages again", || {
        number += 1;
        homed.node(2).post(&format!("/pub?topic=t&id={number}"), b"after");
        matches!(first.frame_or_silence(Duration::from_millis(200)), Frame::Message { .. })
    });
    while second.take() != "after" {}
}

#[test]
fn a_leg_depends_on_no_setting_of_the_tcp_port_of_the_home() {
    let certificates = Certificates::new();
    let cert = certificates.flag("tls-cert", "server.pem");
    let key = certificates.flag("tls-key", "server.key");
    let port = Port::reserve();
    let closed_port = format!("-broadcast-tcp-port={port}");
    let flags = [&*cert, &key, "-https-address=127.0.0.1:0", "-tls-required=tcp-https"];
    let home = Nsqd::start(&[&flags[..], &[&closed_port, "-max-heartbeat-interval=40s"]].concat());
    set_policy(&home, super::RULES);
    home.create_channel("t", "c");
    // Larger than an envelope, so that it travels in pieces.
    let body = "0123456789".repeat(50_000);
    publish(&home, &body);
    let other = Nsqd::start(&[&format!("-gossip-seed-address={}", home.gossip())]);
    let mut consumer = other.consumer("t", "c", 1);
    assert!(consumer.take() == body);
    home.wait_for_stat("t", "c", "in_flight_count", 0);
    assert_eq!(home.channel_stats("t", "c")["depth"], 0);
}

#[test]
fn legs_find_the_home_among_nodes_that_announce_one_tcp_address() {
    let port = Port::reserve();
    let shared = format!("-broadcast-tcp-port={port}");
    let home = Nsqd::start(&[&shared]);
    let seed = format!("-gossip-seed-address={}", home.gossip());
    let mut nodes = [Nsqd::start(&[&shared, &seed]), Nsqd::start(&[&shared, &seed]), home];
    set_policy(&nodes[2], super::RULES);
    nodes[2].create_channel("t", "c");
    publish(&nodes[2], "first");
    let [first, second, home] = &mut nodes;
    let mut consumers = [first.consumer("t", "c", 1), second.consumer("t", "other", 1)];
    assert_eq!(consumers[0].take(), "first");
    assert!(home.terminate().success());
    publish(first, "after the move");
    for consumer in &mut consumers {
        while consumer.take() != "after the move" {}
    }
}

#[test]
fn the_home_takes_its_messages_back_from_the_leg_of_a_node_that_is_down() {
    let homed = Homed::with(1, &[]);
    let mut cut_off = homed.node(1).consumer("t", "c", 1);
    publish(homed.node(0), "held");
    cut_off.message();
    homed.node(1).freeze();
    eventually("the leg is closed", || homed.depth(0) == 1);
    assert_eq!(homed.node(0).channel_stats("t", "c")["timeout_count"], 0);
}

#[test]
fn a_deletion_or_a_refusal_reaches_a_consumer_at_another_node() {
    let homed = Homed::with(2, &["-max-channel-consumers=1"]);
    let mut consumer = homed.node(1).consumer("t", "c", 1);
    let mut second = homed.node(2).client();
    second.command("SUB t c", None);
    assert!(matches!(second.frame(), Frame::Error(text) if text.contains("consumers")));
    homed.node(1).post_ok("/channel/delete?topic=t&channel=c", b"");
    assert_eq!(consumer.frame(), Frame::Closed);
    homed.node(0).wait_for_stat("t", "c", "client_count", 0);
}

#[test]
fn a_consumer_goes_back_to_its_own_node_when_the_topic_needs_no_home() {
    let home = Nsqd::start(&[]);
    set_policy(&home, super::RULES);
    home.create_channel("t", "c");
    publish(&home, "at the home");
    let other = Nsqd::start(&[&format!("-gossip-seed-address={}", home.gossip())]);
    let mut consumer = other.consumer("t", "c", 1);
    let (id, ..) = consumer.message();
    let answer = request(&home.http(), "DELETE", "/config/policy", &[], b"");
    assert_eq!(answer.expect("an answer").status, 200);
    eventually("the policy is gone", || !other.get("/config/policy").text().contains("once"));
    consumer.command(&format!("FIN {id}"), None);
    home.wait_for_stat("t", "c", "client_count", 0);
    assert_eq!(home.channel_stats("t", "c")["depth"], 0);
    publish(&other, "here");
    assert_eq!(consumer.take(), "here");
}

#[test]
fn gateways_deliver_the_messages_of_the_home_with_one_leg_to_it() {
    let mut homed = Homed::with(1, &[]);
    let of_node = GatewayPorts::new();
    homed.join(&of_node.flags());
    let mut gateways = Vec::new();
    let mut ports = vec![of_node];
    let follower = homed.node(1);
    let lookup = format!("-lookupd-http-address={}", follower.http());
    for source in [lookup, format!("-nsqd-tcp-address={}", follower.tcp())] {
        let own = GatewayPorts::new();
        let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
        command.args(["gateway", &source]).args(own.flags()).stderr(Stdio::null());
        gateways.push(Standalone(command.spawn().expect("it starts")));
        ports.push(own);
    }
    for (number, port) in ports.iter().enumerate() {
        let mut consumer = subscribed(port.client(), 1);
        port.client().publish("t", number.to_string().as_bytes());
        assert_eq!(consumer.take(), number.to_string());
        homed.node(0).wait_for_stat("t", "c", "in_flight_count", 0);
        // `client_count` has the consumer at the node of its oldest leg, which may be the other.
        let legs =
            || homed.node(0).channel_stats("t", "c")["clients"].as_array().map_or(0, Vec::len);
        assert_eq!(legs(), 1);
        drop(consumer);
        eventually("the leg has ended", || legs() == 0);
    }
}

#[test]
fn takes_and_their_answers_work_at_any_port() {
    let mut homed = Homed::with(1, &[]);
    let gateway = GatewayPorts::new();
    homed.join(&gateway.flags());
    let addresses = [homed.node(1).http(), gateway.http.clone(), homed.node(0).http()];
    homed.node(2).post_ok("/mpub?topic=t", b"0\n1\n2");
    for (number, address) in addresses.iter().enumerate() {
        let taken = post(address, "/message/take?topic=t&channel=c&count=9&wait=1m", b"");
        let messages = taken.expect("an answer").json()["messages"].clone();
        assert_eq!(messages[0]["body"], number.to_string());
        assert_eq!(messages[1], Value::Null);
        let receipt = messages[0]["receipt"].as_str().expect("a receipt").as_bytes();
        let answer = post(&addresses[(number + 1) % 3], "/message/finish", receipt);
        assert_eq!(answer.expect("an answer").status, 200);
    }
}

#[test]
fn a_node_that_stops_lets_its_consumers_answer_the_home_first() {
    let mut homed = Homed::with(1, &["-drain-on-stop=1h"]);
    let mut consumer = homed.node(1).consumer("t", "c", 1);
    publish(homed.node(0), "held");
    let (id, ..) = consumer.message();
    homed.node(1).signal(Signal::TERM);
    eventually("the leg is closing", || {
        homed.node(0).channel_stats("t", "c")["clients"][0]["state"] == 4
    });
    consumer.command(&format!("FIN {id}"), None);
    homed.cluster.nodes[1].wait();
    homed.node(0).wait_for_stat("t", "c", "in_flight_count", 0);
    assert_eq!(homed.depth(0), 0);
}

#[test]
fn a_consumer_that_does_not_read_is_closed_and_the_home_gets_its_messages_back() {
    let homed = Homed::with(1, &[]);

    let mut publisher = homed.node(1).client();
    for key in 0..40 {
        publisher.command(&format!("PUB t key={key}"), Some(&vec![b'x'; 500_000]));
        publisher.expect_ok();
    }
    // The consumer comes last, so that its short heartbeat does not run during the publishes.
    let mut stuck = homed.node(1).client();
    stuck.command("IDENTIFY", Some(br#"{"heartbeat_interval":1000}"#));
    stuck.send(b"SUB t c\nRDY 100\n");
    stuck.expect_ok();
    stuck.expect_ok();
    stuck.message();
    eventually("the connection ends", || stuck.try_send(b"NOP\n").is_err());
    homed.node(0).wait_for_stat("t", "c", "depth", 40);
    assert_eq!(publisher.frame_or_silence(Duration::from_millis(200)), Frame::Silence);
}

#[test]
fn a_forwarded_consumer_is_counted_only_at_the_home() {
    let homed = Homed::with(1, &[]);
    let mut consumer = homed.node(1).consumer("t", "c", 20);
    homed.node(0).post_ok("/pub?topic=t", b"one");
    assert_eq!(consumer.take(), "one");
    homed.node(0).wait_for_stat("t", "c", "client_count", 1);
    homed.node(1).wait_for_stat("t", "c", "client_count", 0);
    let line = "grapevine_channel_consumers{topic=\"t\",channel=\"c\"} 0";
    eventually("the metric", || homed.node(1).get("/metrics").text().contains(line));
}
