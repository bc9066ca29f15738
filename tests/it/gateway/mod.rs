//! The gateway: one address for the messages of all nodes, over TCP and over HTTP.

mod address;
mod autoscaler;
mod limits;
mod maintenance;
mod outages;
mod relay;
mod secrets;
mod stats;
mod takes;
mod workers;

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{
    Certificates, Cluster, Frame, GATEWAY_PORTS as PORTS, LIMIT, Nsqd, Port, RawClient, command,
    command_of, eventually, for_a_while, gateway_address as gateway, post, request, set_policy,
};

fn subscribed(mut client: RawClient, rdy: u32) -> RawClient {
    client.command("SUB t c", None);
    client.expect_ok();
    client.command(&format!("RDY {rdy}"), None);
    client
}

fn consumer(node: &Nsqd, rdy: u32) -> RawClient {
    subscribed(RawClient::v2(&gateway(node, "TCP")), rdy)
}

fn cluster(count: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::with(count, &[&PORTS, flags].concat());
    for node in cluster.nodes.iter() {
        node.create_channel("t", "c");
    }
    let has_all =
        |node: &Nsqd| node.get("/lookup?topic=t").json()["producers"][count - 1].is_object();
    eventually("all know the topic's nodes", || cluster.nodes.iter().all(has_all));
    cluster
}

/// A port that accepts connections and never answers, as that of a frozen process.
fn silent_port() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    (listener, port)
}

/// Adds a node with the channel, which gossips but announces other ports than it listens on.
fn add_node_at(cluster: &mut Cluster, tcp_port: u16, http_port: u16) {
    let tcp = format!("-broadcast-tcp-port={tcp_port}");
    let mut node = Nsqd::prepare(&[&tcp, &format!("-broadcast-http-port={http_port}")]);
    node.set_seeds(vec![cluster.nodes[0].gossip()]);
    node.launch();
    node.create_channel("t", "c");
    let count = cluster.nodes.len();
    cluster.nodes.push(node);
    let has_it = |node: &Nsqd| node.get("/lookup?topic=t").json()["producers"][count].is_object();
    eventually("all know the new node", || cluster.nodes.iter().all(has_it));
}

/// A standalone gateway in front of the cluster of `node`, and its HTTP address.
fn standalone(node: &Nsqd) -> (Program, String) {
    let (program, [_, http]) = program(&format!("-lookupd-http-address={}", node.http()));
    (program, http)
}

fn taken(node: &Nsqd, query: &str) -> Vec<Value> {
    let answer = node.post(&format!("/message/take?topic=t&channel=c&{query}"), b"").json();
    answer["messages"].as_array().expect("a list").clone()
}

/// `grapevine gateway`, until it is dropped.
struct Program {
    process: Child,
    _ports: [Port; 2],
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}

/// Starts a gateway without a node. Returns its TCP and its HTTP address too.
fn program(flag: &str) -> (Program, [String; 2]) {
    program_with(&[flag])
}

fn program_with(flags: &[&str]) -> (Program, [String; 2]) {
    let ports = [Port::reserve(), Port::reserve()];
    let [tcp, http] = ports.each_ref().map(Port::address);
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.arg("gateway").args(flags).arg(format!("-gateway-tcp-address={tcp}"));
    command.arg(format!("-gateway-http-address={http}")).stderr(Stdio::null());
    let program = Program { process: command.spawn().expect("it starts"), _ports: ports };
    eventually("the gateway listens", || crate::support::get(&http, "/ping").is_ok());
    (program, [tcp, http])
}

#[test]
fn a_node_sends_one_notification_to_a_client_that_asks_and_has_no_credit() {
    let node = Nsqd::start(&[]);
    let mut client = node.client();
    client.command("IDENTIFY", Some(br#"{"feature_negotiation":true,"rings":true}"#));
    assert!(matches!(client.frame(), Frame::Response(it) if it.ends_with(br#""rings":true}"#)));
    let mut client = subscribed(client, 0);
    node.post_ok("/mpub?topic=t", b"a\nb");
    assert_eq!(client.frame(), Frame::Response(b"_ready_".to_vec()));
    node.post_ok("/pub?topic=t", b"c");
    client.command("RDY 1", None);
    assert_eq!(client.message().2, "a");
    assert_eq!(client.frame(), Frame::Response(b"_ready_".to_vec()));
}

#[test]
fn one_credit_serves_all_nodes_and_outlives_one_that_hangs() {
    let cluster = cluster(3, &[]);
    let mut client = consumer(&cluster.nodes[0], 1);
    for node in &cluster.nodes {
        node.post_ok("/pub?topic=t", b"x");
        assert_eq!(client.take(), "x");
        let origin = node.channel_stats("t", "c")["clients"][0]["origin"].clone();
        assert!(origin.as_str().is_some_and(|it| it.starts_with("127.0.0.1:")), "{origin}");
    }
    cluster.nodes[2].freeze(); // it has the credit
    cluster.nodes[1].post_ok("/pub?topic=t", b"y");
    assert_eq!(client.take(), "y");
    cluster.nodes[2].thaw();
}

#[test]
fn the_own_node_shows_the_compression_of_the_client_and_others_that_of_the_leg() {
    let cluster = cluster(2, &[]);
    let stream = TcpStream::connect(gateway(&cluster.nodes[0], "TCP")).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    let mut plain = RawClient::over(stream.try_clone().unwrap());
    plain.send(b"  V2");
    plain.command("IDENTIFY", Some(br#"{"feature_negotiation":true,"snappy":true}"#));
    assert!(matches!(plain.frame(), Frame::Response(_)));
    let mut client = RawClient::packed(stream, "snappy");
    client.expect_ok();
    let mut client = subscribed(client, 1);
    for (node, is_snappy) in cluster.nodes.iter().zip([true, false]) {
        node.post_ok("/pub?topic=t", b"x");
        assert_eq!(client.take(), "x");
        assert_eq!(node.channel_stats("t", "c")["clients"][0]["snappy"], is_snappy);
    }
}

#[test]
fn a_message_of_a_dead_node_keeps_its_credit_until_it_is_answered() {
    let mut cluster = cluster(2, &[]);
    let mut client = consumer(&cluster.nodes[0], 1);
    cluster.nodes[1].post_ok("/pub?topic=t", b"lost");
    let (id, ..) = client.message();
    cluster.nodes[1].kill();
    cluster.nodes[0].post_ok("/pub?topic=t", b"next");
    let has_one_leg = || cluster.nodes[0].get("/metrics").text().contains("gateway_legs 1\n");
    eventually("the leg has ended", has_one_leg);
    assert_eq!(client.frame_or_silence(Duration::from_millis(200)), Frame::Silence);
    client.command(&format!("FIN {id}"), None);
    client.expect_error(&format!("E_FIN_FAILED FIN {id} failed ID not in flight"));
    assert_eq!(client.take(), "next");
}

#[test]
fn errors_and_responses_keep_the_order_of_their_commands() {
    let cluster = cluster(1, &[]);
    let mut client = consumer(&cluster.nodes[0], 0);
    client.send(&b"FIN 0123456789abcdef\nPUB other\n\0\0\0\x01x".repeat(3));
    for _ in 0..3 {
        assert!(matches!(client.frame(), Frame::Error(_)));
        client.expect_ok();
    }
}

#[test]
fn a_stopping_gateway_waits_for_answers() {
    let mut cluster = cluster(2, &["-drain-on-stop=1h"]);
    let address = gateway(&cluster.nodes[0], "TCP");
    let mut client = consumer(&cluster.nodes[0], 1);
    cluster.nodes[1].post_ok("/mpub?topic=t", b"a\nb");
    let (id, ..) = client.message();
    cluster.nodes[0].signal(Signal::TERM);
    eventually("the port is closed", || std::net::TcpStream::connect(&address).is_err());
    let state = || cluster.nodes[1].channel_stats("t", "c")["clients"][0]["state"] == 4;
    eventually("the leg is closing", state);
    client.command(&format!("FIN {id}"), None);
    assert_eq!(client.frame(), Frame::Closed);
    assert!(cluster.nodes[0].wait().success());
    let mut next = cluster.nodes[1].consumer("t", "c", 9);
    assert_eq!(next.message().2, "b");
    cluster.nodes[1].wait_for_stat("t", "c", "depth", 0);
}

#[test]
fn a_client_that_does_not_read_holds_the_nodes_back() {
    let cluster = cluster(2, &[]);
    let _client = consumer(&cluster.nodes[0], 2_500);
    let body = vec![b'x'; 1 << 20];
    for _ in 0..100 {
        cluster.nodes[1].post_ok("/pub?topic=t", &body);
    }
    let waits = || cluster.nodes[1].channel_stats("t", "c")["depth"].as_u64() > Some(30);
    for_a_while(Duration::from_millis(500), "the messages stay at their node", waits);
}

#[test]
fn publishes_under_way_when_a_drain_begins_are_all_stored_once() {
    let cluster = cluster(2, &[]);
    let mut client = RawClient::v2(&gateway(&cluster.nodes[0], "TCP"));
    let publish = |number: u32| command("PUB t", Some(number.to_string().as_bytes()));
    for round in 0..6 {
        client.send(&Vec::from_iter((round * 100..round * 100 + 100).flat_map(publish)));
        if round == 2 {
            cluster.nodes[0].post_ok("/drain", b"");
        }
    }
    for _ in 0..600 {
        client.expect_ok();
    }
    let outside = gateway(&cluster.nodes[0], "HTTP");
    assert_eq!(post(&outside, "/pub?topic=t", b"600").expect("an answer").text(), "OK");
    let depth = |node: &Nsqd| node.channel_stats("t", "c")["depth"].as_u64().expect("a number");
    assert!(depth(&cluster.nodes[1]) > 300);
    assert_eq!(cluster.nodes.iter().map(depth).sum::<u64>(), 601);
    let mut reader = consumer(&cluster.nodes[1], 100);
    assert_eq!(BTreeSet::from_iter((0..601).map(|_| reader.take())).len(), 601);
}

#[test]
fn ids_reach_another_node_byte_for_byte() {
    let cluster = cluster(2, &[]);
    set_policy(&cluster.nodes[1], "once = '10m'");
    cluster.nodes[0].post_ok("/drain", b"");
    let mut client = RawClient::v2(&gateway(&cluster.nodes[0], "TCP"));
    for line in [&b"PUB t id=M\xfcller"[..], b"PUB t id=M\xf6ller", b"DPUB t 0 id=M\xe4ller"] {
        client.send(&[line, b"\n\0\0\0\x01x"].concat());
        client.expect_ok();
    }
    let outside = gateway(&cluster.nodes[0], "HTTP");
    for id in ["M%FCller", "M%F6ller", "M%E4ller"] {
        let answer = post(&outside, &format!("/pub?topic=t&id={id}"), b"y").expect("an answer");
        assert_eq!(answer.header("x-nsq-repeats"), Some("1"), "{id}");
    }
    assert_eq!(cluster.nodes[1].channel_stats("t", "c")["depth"], 3);
}

#[test]
fn a_full_queue_is_not_evaded() {
    let cluster = cluster(2, &[]);
    let policy = b"[[policy]]\ntopic = \"t\"\nmax_messages = 1\n";
    let answer = request(&cluster.nodes[0].http(), "PUT", "/config/policy", &[], policy);
    let answer = answer.expect("an answer");
    assert_eq!(answer.status, 200, "{}", answer.text());
    let mut client = RawClient::v2(&gateway(&cluster.nodes[0], "TCP"));
    client.publish("t", b"a");
    client.command("PUB t", Some(b"b"));
    client.expect_fatal("E_PUB_FAILED PUB failed channel c is full");
}

#[test]
fn the_lookup_names_the_gateway_and_the_port_has_nothing_else() {
    let node = Nsqd::start(&PORTS);
    let outside = gateway(&node, "HTTP");
    let answer = crate::support::get(&outside, "/lookup?topic=new").expect("an answer");
    let producer = answer.json()["producers"][0].clone();
    let named = format!("127.0.0.1:{}", producer["tcp_port"]);
    assert_eq!((named, answer.header("cache-control")), (gateway(&node, "TCP"), Some("no-store")));
    assert_eq!(post(&outside, "/drain", b"").expect("an answer").status, 404);
    let refusal = post(&outside, "/channel/pause?topic=t&channel=c", b"").expect("an answer");
    assert!(refusal.status == 404 && refusal.text().contains("4151"), "{}", refusal.text());
}

#[test]
fn a_receipt_answers_one_delivery_at_any_node() {
    let mut cluster = cluster(2, &[]);
    let near = &cluster.nodes[0];
    let far = &cluster.nodes[1];
    far.post_ok("/pub?topic=t", b"\xff");
    let old = taken(near, "timeout=100ms&wait=1m").remove(0);
    assert_eq!((&old["encoding"], &old["body"]), (&json!("base64"), &json!("/w==")));
    let new = near.post("/message/take?topic=t&channel=c&wait=1m&format=raw", b"");
    assert_eq!(new.header("x-nsq-attempts"), Some("2"));
    let old = old["receipt"].as_str().unwrap();
    let new = new.header("x-nsq-receipt").unwrap();
    let refused = near.post(&format!("/message/finish?receipt={old}"), b"");
    assert_eq!((refused.status, &refused.json()["message"]), (404, &json!("NOT_IN_FLIGHT")));
    let answer = near.post("/message/touch", format!("{new}\r\nforged\r\n").as_bytes()).json();
    let forged = json!([{ "receipt": "forged", "message": "INVALID_RECEIPT" }]);
    assert_eq!(answer, json!({ "done": 1, "refused": forged }));
    let finish = format!("/message/finish?receipt={new}");
    cluster.nodes[1].kill();
    assert_eq!(cluster.nodes[0].post(&finish, b"").json()["message"], "NODE_UNREACHABLE");
}

#[test]
fn a_channel_that_a_take_has_made_is_in_the_new_topics_of_other_nodes() {
    let cluster = Cluster::of(2);
    for topic in (0..5).map(|number| format!("t{number}")) {
        cluster.nodes[0].post_ok(&format!("/message/take?topic={topic}&channel=c"), b"");
        cluster.nodes[1].post_ok(&format!("/pub?topic={topic}"), b"x");
        assert_eq!(cluster.nodes[1].channel_stats(&topic, "c")["depth"], 1, "{topic}");
    }
}

#[test]
fn an_answer_ends_before_it_is_too_long() {
    let node = Nsqd::start(&["-max-msg-size=1000", "-max-body-size=5000"]);
    for _ in 0..9 {
        node.post_ok("/pub?topic=t", &[b'x'; 1000]);
    }
    let answer = node.post("/message/take?topic=t&channel=c&count=9", b"");
    let count = answer.json()["messages"].as_array().expect("a list").len() as u64;
    assert!(count > 1 && answer.text().len() <= 5_000, "{count}");
    node.wait_for_stat("t", "c", "depth", 9 - count);
}

#[test]
fn a_client_has_its_own_rights_at_each_node() {
    let files = Certificates::new();
    let permit = "[[client.permit]]\ntopic = \"^t$\"\nchannels = [\"^c?$\"]\n\
                  permissions = [\"subscribe\", \"publish\"]\n";
    let everyone = "[everyone]\nhttp = [\"read\"]\n";
    std::fs::write(files.path("a"), format!("{everyone}[[client]]\nsecret = \"s\"\n{permit}"))
        .unwrap();
    let flags = [
        files.flag("tls-cert", "server.pem"),
        files.flag("tls-key", "server.key"),
        files.flag("tls-root-ca-file", "ca.pem"),
        files.flag("auth-file", "a"),
    ];
    let more = ["-http-auth", "-https-address=127.0.0.1:0"];
    let flags = Vec::from_iter(flags.iter().map(String::as_str).chain(more).chain(PORTS));
    let cluster = Cluster::with(2, &flags);
    let ask = |node: usize, path: &str| {
        let secret = ["Authorization: Bearer s"];
        request(&cluster.nodes[node].http(), "POST", path, &secret, b"x").expect("an answer")
    };
    for _ in 0..2 {
        assert_eq!(ask(1, "/pub?topic=t").status, 200);
    }
    assert_eq!(cluster.nodes[0].post("/message/take?topic=t&channel=c", b"").status, 401);
    assert_eq!(ask(0, "/message/take?topic=t&channel=other").status, 403);
    assert_eq!(
        ask(0, "/message/take?topic=t&channel=c&wait=1m").json()["messages"][0]["body"],
        "x"
    );

    let mut client = RawClient::v2(&gateway(&cluster.nodes[0], "TCP"));
    client.command("AUTH", Some(b"s"));
    assert!(matches!(client.frame(), Frame::Response(_)));
    let mut client = subscribed(client, 1);
    assert_eq!(client.take(), "x");
    let shown = cluster.nodes[1].channel_stats("t", "c")["clients"][1].clone();
    assert_eq!((&shown["authed"], &shown["tls"]), (&json!(true), &json!(true)), "{shown}");
}

#[test]
fn a_gateway_without_a_node_serves_both_ports_and_is_no_node_to_another() {
    let cluster = cluster(2, &[]);
    let (_first, [tcp, http]) =
        program(&format!("-lookupd-http-address={}", cluster.nodes[0].http()));
    assert_eq!(post(&http, "/pub?topic=t", b"a").expect("an answer").text(), "OK");
    let answer = post(&http, "/message/take?topic=t&channel=c&wait=1m&format=raw", b"");
    assert_eq!(answer.expect("an answer").text(), "a");
    RawClient::v2(&tcp).publish("t", b"b");
    assert_eq!(subscribed(RawClient::v2(&tcp), 1).take(), "b");

    let (_second, [chained, _]) = program(&format!("-nsqd-tcp-address={tcp}"));
    let mut client = RawClient::v2(&chained);
    client.command("SUB t c", None);
    let refusal = "this is a gateway; another gateway needs the TCP port of a node";
    client.expect_fatal(&format!("E_IDENTIFY_FAILED IDENTIFY failed {refusal}"));
}

#[test]
fn publishes_with_one_key_go_to_one_node() {
    let cluster = cluster(3, &[]);
    let (_program, [_, http]) =
        program(&format!("-lookupd-http-address={}", cluster.nodes[0].http()));
    for id in 0..20 {
        let answer = post(&http, &format!("/pub?id={id}&topic=keyed&key=7"), b"a");
        assert_eq!(answer.expect("an answer").text(), "OK");
    }
    let has_topic = |node: &&Nsqd| node.get("/stats?topic=keyed").text().contains("[keyed");
    assert_eq!(cluster.nodes.iter().filter(has_topic).count(), 1);
}

#[test]
fn a_stats_request_for_a_channel_always_has_a_list() {
    let node = Nsqd::start(&[]);
    let topics = node.get("/stats?format=json&topic=none&channel=c").json()["topics"].clone();
    assert_eq!(topics, json!([]));
}

#[test]
fn peek_says_that_a_gateway_shows_no_messages() {
    let node = Nsqd::start(&[]);
    let (_program, [_, http]) = program(&format!("-lookupd-http-address={}", node.http()));
    let mut peek = command_of(env!("CARGO_BIN_EXE_grapevine"));
    peek.args(["peek", "t", &format!("-nsqd-http-address={http}")]);
    let said = crate::support::run_to_exit(peek).stderr;
    assert!(said.contains("a gateway shows no messages"), "{said}");
}
