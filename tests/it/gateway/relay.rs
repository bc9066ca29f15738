//! Publishes that go on to another node: through a gateway, and with `grapevine pub`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Stdio};

use crate::support::{
    Cluster, Frame, LIMIT, Nsqd, Port, RawClient, Trouble, assert_says, command, command_of,
    eventually, mpub_body, post, set_policy,
};

/// `grapevine gateway` in front of some nodes, until it is dropped.
struct Gateway {
    process: Child,
    address: String,
    _port: Port,
}

impl Gateway {
    fn before(nodes: &[String]) -> Self {
        let port = Port::reserve();
        let address = port.address();
        let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
        command.args(["gateway", &format!("-gateway-tcp-address={address}")]);
        command.arg("-gateway-http-address=127.0.0.1:0").stderr(Stdio::null());
        command.args(nodes.iter().map(|node| format!("-nsqd-tcp-address={node}")));
        let gateway = Self { process: command.spawn().expect("it starts"), address, _port: port };
        eventually("the gateway listens", || TcpStream::connect(&gateway.address).is_ok());
        gateway
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A connection from the gateway to a node that the test plays.
struct Played(BufReader<TcpStream>);

impl Played {
    /// Takes the next connection at any of the `listeners`, and answers its IDENTIFY.
    fn accept(listeners: &[TcpListener]) -> Self {
        let mut stream = None;
        eventually("the gateway connects", || {
            stream = listeners.iter().find_map(|listener| listener.accept().ok());
            stream.is_some()
        });
        let (stream, _) = stream.expect("a connection");
        stream.set_read_timeout(Some(LIMIT)).expect("the socket works");
        let mut played = Self(BufReader::new(stream));
        played.body();
        played.answer(0, "OK");
        played
    }

    /// Reads a command, and returns its body.
    fn body(&mut self) -> Vec<u8> {
        self.0.read_until(b'\n', &mut Vec::new()).expect("the socket works");
        let mut length = [0; 4];
        self.0.read_exact(&mut length).expect("the socket works");
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut body).expect("the socket works");
        body
    }

    fn answer(&mut self, kind: u32, text: &str) {
        let length = u32::try_from(text.len() + 4).expect("a short text");
        let frame = [&length.to_be_bytes(), &kind.to_be_bytes(), text.as_bytes()].concat();
        self.0.get_mut().write_all(&frame).expect("the socket works");
    }
}

/// Sends a PUB, an MPUB and a DPUB at once through a gateway with two nodes. The first node reads
/// all three before it stores one and answers the second with `error`.
fn refuse_the_second(error: &str) -> (Gateway, RawClient, [TcpListener; 2]) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("the socket works"));
    for listener in &listeners {
        listener.set_nonblocking(true).expect("the socket works");
    }
    let gateway = Gateway::before(
        &listeners.each_ref().map(|it| it.local_addr().expect("the socket works").to_string()),
    );
    let mut client = RawClient::v2(&gateway.address);
    let many = mpub_body(&["b"]);
    let commands = [
        command("PUB t", Some(b"a")),
        command("MPUB t", Some(&many)),
        command("DPUB t 5", Some(b"c")),
    ];
    client.send(&commands.concat());
    let mut first = Played::accept(&listeners);
    assert_eq!([first.body(), first.body(), first.body()], [b"a".to_vec(), many, b"c".to_vec()]);
    first.answer(0, "OK");
    first.answer(1, error);
    (gateway, client, listeners)
}

#[test]
fn publishes_are_sent_together_and_only_the_refused_rest_goes_to_the_next_node() {
    let (_gateway, mut client, listeners) = refuse_the_second("E_MPUB_FAILED MPUB failed exiting");
    let mut second = Played::accept(&listeners);
    assert_eq!([second.body(), second.body()], [mpub_body(&["b"]), b"c".to_vec()]);
    second.answer(0, "OK");
    second.answer(0, "OK");
    for _ in 0..3 {
        client.expect_ok();
    }
}

#[test]
fn a_publish_that_is_refused_or_may_be_stored_goes_to_no_other_node() {
    for reason in ["channel c is full", "Input/output error (os error 5)"] {
        let error = format!("E_MPUB_FAILED MPUB failed {reason}");
        let (_gateway, mut client, listeners) = refuse_the_second(&error);
        client.expect_ok();
        client.expect_fatal(&error);
        assert!(listeners.iter().all(|listener| listener.accept().is_err()));
    }
}

#[test]
fn relayed_publishes_are_answered_before_the_commands_after_them() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    let gateway = Gateway::before(&[node.tcp()]);
    let mut client = RawClient::v2(&gateway.address);
    // More than the relay sends at once.
    let large = command("PUB t", Some(&vec![b'x'; 400_000])).repeat(6);
    client.send(&[large, command("PUB t", Some(b"y")), command("WHAT", None)].concat());
    for _ in 0..7 {
        client.expect_ok();
    }
    assert!(matches!(client.frame(), Frame::Error(_)));
    assert_eq!(node.channel_stats("t", "c")["depth"], 7);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_failed_sync_is_no_reason_to_publish_at_another_node() {
    let other = Nsqd::start(&[]);
    let trouble = Trouble::new("SYNCS_FAIL");
    let port = Port::reserve();
    let outside = port.address();
    let node = trouble.node_with(&[
        "-durability=fsync",
        &format!("-gossip-seed-address={}", other.gossip()),
        &format!("-gateway-http-address={outside}"),
    ]);
    for topic in ["t", "u"] {
        node.create_channel(topic, "c");
    }
    let cluster = Cluster { nodes: vec![other, node] };
    cluster.wait_until_known(&[0, 1]);
    trouble.begin();
    let answer = post(&outside, "/pub?topic=t", b"x").expect("an answer");
    assert_eq!(answer.json()["message"], "MAY_BE_STORED");
    assert_says(&cluster.nodes[1], "pub u x", 1, "MAY_BE_STORED");
    assert_eq!(
        cluster.nodes[0].get("/stats?format=json").json()["topics"][0],
        serde_json::Value::Null
    );
}

#[test]
fn with_precise_errors_a_relay_goes_on_after_a_full_queue() {
    let node = Nsqd::start(&[]);
    set_policy(&node, "max_messages = 1");
    node.create_channel("t", "c");
    node.post_ok("/pub?topic=t", b"a");
    let gateway = Gateway::before(&[node.tcp()]);
    let mut client = RawClient::v2(&gateway.address);
    client.command("IDENTIFY", Some(br#"{"precise_errors":true}"#));
    client.expect_ok();

    let publish = |topic: &str| command(&format!("PUB {topic}"), Some(b"b"));
    let pairs = (0..20).flat_map(|number| [publish("t"), publish(&format!("empty{number}"))]);
    client.send(&Vec::from_iter(pairs.flatten()));
    for _ in 0..20 {
        let answer = client.frame();
        assert!(matches!(&answer, Frame::Error(text) if text.ends_with(" is full")), "{answer:?}");
        client.expect_ok();
    }
}

#[test]
fn pub_takes_a_full_queue_for_the_answer() {
    let cluster = Cluster::of(2);
    let node = &cluster.nodes[0];
    set_policy(node, "max_messages = 1");
    node.create_channel("t", "c");
    assert_says(node, "pub t a", 0, "published");
    assert_says(node, "pub t b", 1, "QUEUE_FULL");
}

#[test]
fn pub_leaves_a_node_at_the_limit_of_its_disk() {
    let other = Nsqd::start(&[]);
    let seed = format!("-gossip-seed-address={}", other.gossip());
    let cluster = Cluster { nodes: vec![other, Nsqd::start(&["-max-disk-bytes=100000", &seed])] };
    cluster.wait_until_known(&[0, 1]);
    let full = &cluster.nodes[1];
    eventually("the limit is reached", || full.post("/pub?topic=t", &[b'x'; 50_000]).status == 503);
    assert_says(full, "pub t a", 0, &format!("{}: published", cluster.nodes[0].http()));
}
