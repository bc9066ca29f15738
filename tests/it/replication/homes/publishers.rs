//! Publishes that are forwarded to the home.

use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::time::Duration;

use rustls::version::TLS13;

use super::{GatewayPorts, Homed};
use crate::support::{
    Certificates, Frame, LIMIT, Nsqd, RawClient, Trouble, command, eventually, mpub_body, post,
};

const UNCLEAR: &str = "E_PUB_FAILED PUB failed the topic's home has not answered; the message may \
    or may not be stored";

fn publishes(bodies: &[&str]) -> Vec<u8> {
    bodies.iter().flat_map(|body| command("PUB t", Some(body.as_bytes()))).collect()
}

/// Bodies of 1 kB. A few hundred take several turns, so that the node reads some of them while
/// earlier ones are on their way to the home.
fn numbered(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{number:01000}")).collect()
}

fn many_publishes(numbers: Range<usize>) -> Vec<u8> {
    publishes(&Vec::from_iter(numbered(numbers).iter().map(String::as_str)))
}

fn assert_has_in_order(home: &Nsqd, numbers: Range<usize>) {
    assert_eq!(home.channel_stats("t", "c")["depth"], numbers.len());
    let mut consumer = home.consumer("t", "c", 2_500);
    for body in numbered(numbers) {
        assert!(consumer.take() == body, "expected {}", body.trim_start_matches('0'));
    }
}

/// The same for a home that has not moved. It has a second channel `log`. Unlike the
/// ordered one, that needs no round trip for each of thousands of messages.
fn assert_has_logged_in_order(home: &Nsqd, numbers: Range<usize>) {
    assert_eq!(home.channel_stats("t", "c")["depth"], numbers.len());
    let mut consumer = home.consumer("t", "log", 2_500);
    let bodies = std::iter::repeat_with(|| consumer.take());
    for (want, body) in numbered(numbers).into_iter().zip(bodies) {
        assert!(body == want, "expected {}", want.trim_start_matches('0'));
    }
}

/// A client that has sent a publish to a home that stands still, and has got a heartbeat since.
fn waiting_client(homed: &Homed) -> RawClient {
    let mut client = homed.node(1).client();
    client.publish("t", b"before");
    homed.node(0).freeze();
    client.command("IDENTIFY", Some(br#"{"heartbeat_interval":1000}"#));
    client.expect_ok();
    client.send(&publishes(&["waiting"]));
    assert_eq!(client.frame_within(LIMIT), Frame::Response(b"_heartbeat_".to_vec()));
    client
}

#[test]
fn pipelined_publishes_of_all_kinds_reach_the_home_in_order_and_once() {
    let homed = Homed::with(2, &["-replicas=2"]);
    let large = "x".repeat(900_000);
    let mut client = homed.node(1).client();
    let commands = [
        publishes(&["a", "b", "a"]),
        command("MPUB t", Some(&mpub_body(&["c", "d"]))),
        command("DPUB t 0", Some(b"e")),
        command("MPUB t", Some(&mpub_body(&[&large, "f"]))),
        publishes(&["g"]),
        command("MPUB t id=1", Some(&mpub_body(&["refused"]))),
    ];
    client.send(&commands.concat());
    for _ in 0..7 {
        client.expect_ok();
    }
    client.expect_fatal("E_MPUB_FAILED MPUB failed one id= cannot name several messages");
    let answer = homed.node(2).post("/mpub?topic=t", b"a\nh\ng");
    assert_eq!((answer.status, answer.header("x-nsq-repeats")), (200, Some("2")));
    assert_eq!([0, 1, 2].map(|index| homed.depth(index)), [9, 0, 0]);
    let mut consumer = homed.node(0).consumer("t", "c", 10);
    for body in ["a", "b", "c", "d", "e", &large, "f", "g", "h"] {
        assert!(consumer.take() == body);
    }
    homed.node(2).post_ok("/pub?topic=t&defer=600000", b"later");
    homed.node(0).wait_for_stat("t", "c", "deferred_count", 1);
}

#[test]
fn whatever_follows_a_long_pipeline_is_answered_after_it() {
    const COUNT: usize = 500;
    let homed = Homed::with(1, &[]);
    homed.node(0).create_channel("t", "log");
    let endings = [
        (Vec::new(), None),
        (command("PUB other", Some(b"stored here")), Some("OK")),
        (command("SUB other c", None), Some("OK")),
        (command("PUB not!valid", Some(b"x")), Some("E_BAD_TOPIC")),
        (command("MPUB t id=1", Some(&mpub_body(&["x"]))), Some("E_MPUB_FAILED")),
        (command("NONSENSE", None), Some("E_INVALID")),
    ];
    let mut sent = 0;
    for (ending, answer) in endings {
        let mut client = homed.node(1).client();
        client.send(&[many_publishes(sent..sent + COUNT), ending].concat());
        sent += COUNT;
        for _ in 0..COUNT {
            client.expect_ok();
        }
        match answer {
            None => {}
            Some("OK") => client.expect_ok(),
            Some(code) => {
                let frame = client.frame();
                assert!(
                    matches!(&frame, Frame::Error(text) if text.starts_with(code)),
                    "{frame:?}"
                );
            }
        }
    }
    assert_has_logged_in_order(homed.node(0), 0..sent);
}

#[test]
fn batches_that_fill_several_requests_are_all_answered_after_the_client_has_stopped_sending() {
    const BATCHES: usize = 30;
    const EACH: usize = 150;
    let homed = Homed::with(1, &[]);
    homed.node(0).create_channel("t", "log");
    let mut client = homed.node(1).client();
    for batch in 0..BATCHES {
        let bodies = numbered(batch * EACH..(batch + 1) * EACH);
        let bodies = Vec::from_iter(bodies.iter().map(String::as_str));
        client.command("MPUB t", Some(&mpub_body(&bodies)));
    }
    for _ in 0..BATCHES {
        client.expect_ok();
    }
    assert_has_logged_in_order(homed.node(0), 0..BATCHES * EACH);
}

#[test]
fn a_tls_client_that_closes_its_half_of_the_socket_gets_its_answer() {
    let certificates = Certificates::new();
    let mut homed = Homed::with(0, &[]);
    let cert = certificates.flag("tls-cert", "server.pem");
    let key = certificates.flag("tls-key", "server.key");
    homed.join(&[&cert, &key, "-https-address=127.0.0.1:0"]);
    let socket = TcpStream::connect(homed.node(1).tcp()).expect("the node listens");
    socket.set_read_timeout(Some(LIMIT)).expect("read timeout");
    let handle = || socket.try_clone().expect("another handle");
    let mut plain = RawClient::over(handle());
    plain.send(b"  V2");
    plain.command("IDENTIFY", Some(br#"{"feature_negotiation":true,"tls_v1":true}"#));
    assert!(matches!(plain.frame(), Frame::Response(_)));
    let mut client = RawClient::over(certificates.client(handle(), &TLS13, false));
    client.expect_ok();
    client.command("PUB t", Some(&[b'x'; 100_000]));
    socket.shutdown(Shutdown::Write).expect("half is closed");
    client.expect_ok();
}

#[test]
fn the_answer_to_an_earlier_publish_does_not_wait_for_a_home_that_stands_still() {
    let homed = Homed::with(1, &["-takeover-after=1h"]);
    let mut client = homed.node(1).client();
    homed.node(0).freeze();
    client.send(&[command("PUB own#ephemeral", Some(b"x")), publishes(&["waiting"])].concat());
    client.expect_ok();
    homed.node(0).thaw();
    client.expect_ok();
}

#[test]
fn publishes_that_were_read_while_an_earlier_request_failed_are_not_stored() {
    let mut homed = Homed::around("max_messages = 400", |policy| Nsqd::start(&[policy]));
    homed.join(&[]);
    let mut client = homed.node(1).client();
    // The node reads more at once when it sees that the client has much to send.
    client.send(&many_publishes(0..300));
    for _ in 0..300 {
        client.expect_ok();
    }
    homed.node(0).freeze();
    let too_many = numbered(300..401);
    let too_many = mpub_body(&Vec::from_iter(too_many.iter().map(String::as_str)));
    client.send(&[command("MPUB t", Some(&too_many)), many_publishes(401..450)].concat());
    homed.node(0).thaw();
    client.expect_fatal("E_MPUB_FAILED MPUB failed channel c is full");
    assert_has_in_order(homed.node(0), 0..300);
}

#[test]
fn a_long_pipeline_keeps_its_order_while_the_home_moves() {
    const COUNT: usize = 400;
    let homed = Homed::with(1, &[]);
    let mut client = homed.node(1).client();
    let mut sent = 0;
    let mut publish = || {
        client.send(&many_publishes(sent..sent + COUNT));
        sent += COUNT;
    };
    publish();
    homed.node(0).post_ok("/drain", b"");
    for _ in 0..5 {
        publish();
    }
    for _ in 0..sent {
        client.expect_ok();
    }
    homed.node(1).wait_for_stat("t", "c", "depth", sent as u64);
    assert_has_in_order(homed.node(1), 0..sent);
}

#[test]
fn nothing_passes_the_publish_that_a_full_queue_at_the_home_refuses() {
    let mut homed = Homed::around("max_messages = 3", |policy| Nsqd::start(&[policy]));
    homed.join(&[]);
    let mut client = homed.node(1).client();
    let too_many = command("MPUB t", Some(&mpub_body(&["b", "c", "d"])));
    client.send(&[publishes(&["a"]), too_many, publishes(&["passes"])].concat());
    client.expect_ok();
    client.expect_fatal("E_MPUB_FAILED MPUB failed channel c is full");
    assert_eq!(homed.depth(0), 1);

    let mut client = homed.node(1).client();
    client.send(&publishes(&["b", "a", "c", "d", "e"]));
    for _ in 0..3 {
        client.expect_ok();
    }
    client.expect_fatal("E_PUB_FAILED PUB failed a queue of topic t is full");
    assert_eq!(homed.node(1).post("/pub?topic=t", b"d").json()["message"], "QUEUE_FULL");
    assert_eq!(homed.depth(0), 3);
}

#[test]
fn with_precise_errors_a_full_queue_fails_only_its_own_publishes() {
    const ROUNDS: usize = 50;
    let start = |policy: &str| Nsqd::start(&[policy, "-durability=fsync"]);
    let mut homed = Homed::around("max_messages = 3", start);
    homed.join(&["-durability=fsync"]);
    let full = "E_PUB_FAILED PUB failed";
    let mut number = 0;
    let mut publish = |topic: &str| {
        number += 1;
        command(&format!("PUB {topic}"), Some(format!("{number:01000}").as_bytes()))
    };
    for _ in 0..3 {
        let mut client = homed.node(0).client();
        client.send(&publish("t"));
        client.expect_ok();
    }

    // The second node forwards `t`, and stores the other topic itself.
    for node in 0..2 {
        let other = format!("other{node}");
        let mut client = homed.node(node).client();
        client.command("IDENTIFY", Some(br#"{"precise_errors":true}"#));
        client.expect_ok();
        let mixed = ["t", "t", &other].repeat(ROUNDS);
        let topics = [mixed, ["t"].repeat(500), vec![&other]].concat();
        client.send(&Vec::from_iter(topics.iter().flat_map(|topic| publish(topic))));
        for topic in topics {
            match client.frame() {
                Frame::Error(text) => assert!(topic == "t" && text.starts_with(full), "{text}"),
                answer => assert!(topic == other, "{answer:?}"),
            }
        }
        let stats = homed.node(node).get(&format!("/stats?format=json&topic={other}")).json();
        assert_eq!(stats["topics"][0]["message_count"], ROUNDS + 1);
    }
    assert_eq!(homed.depth(0), 3);
}

#[test]
fn only_the_disk_of_the_home_counts_and_no_gateway_looks_for_another() {
    let ports = GatewayPorts::new();
    // With a small backlog the home could move before it hears that the follower is full.
    let start = |policy: &str| {
        Nsqd::start(&[&[policy, "-max-disk-bytes=6000000"][..], &ports.flags()].concat())
    };
    let mut homed = Homed::around("", start);
    homed.join(&["-max-disk-bytes=100000"]);
    let follower = homed.node(1);
    eventually("the follower is full", || {
        follower.post("/pub?topic=own.dead", &[b'x'; 50_000]).status == 503
    });
    follower.client().publish("t", b"forwarded");
    let mut number = 0;
    eventually("the home is full", || {
        number += 1;
        follower.post(&format!("/pub?topic=t&id={number}"), &[b'x'; 500_000]).status == 503
    });
    let answer = follower.post("/pub?topic=t", b"new");
    assert_eq!(answer.json()["message"], "QUEUE_FULL");
    assert_eq!(answer.header("retry-after"), None);
    assert_eq!(post(&ports.http, "/pub?topic=t", b"new").expect("an answer").status, 503);
    for mut client in [follower.client(), ports.client()] {
        client.send(&publishes(&["new"]));
        client.expect_fatal(
            "E_PUB_FAILED PUB failed -max-disk-bytes is full at the topic's home; nothing was \
            stored, and no other node can store it",
        );
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn a_failed_sync_at_the_home_gets_no_ok() {
    let trouble = Trouble::new("SYNCS_FAIL");
    let mut homed = Homed::around("", |policy| trouble.node_with(&[policy, "-durability=fsync"]));
    homed.join(&[]);
    trouble.begin();
    assert_eq!(homed.node(1).post("/pub?topic=t", b"x").json()["message"], "MAY_BE_STORED");
}

#[test]
fn a_client_gets_heartbeats_while_the_home_is_slow_and_then_its_ok() {
    let homed = Homed::with(1, &["-takeover-after=1h"]);
    let mut client = waiting_client(&homed);
    homed.node(1).post_ok("/pub?topic=other%23ephemeral", b"is not held up");
    homed.node(0).thaw();
    client.expect_ok();
    assert_eq!(homed.depth(0), 2);
}

#[test]
fn a_batch_whose_home_is_killed_is_unclear_and_is_not_sent_again() {
    let mut homed = Homed::with(1, &["-replicas=2", "-takeover-after=2s"]);
    homed.wait_for_replicas();
    let mut client = waiting_client(&homed);
    homed.cluster.nodes[0].kill();
    client.expect_fatal(UNCLEAR);
    homed.node(1).post_ok("/pub?topic=t", b"after");
    let mut consumer = homed.node(1).consumer("t", "c", 10);
    // What was finished just before the crash may come again.
    let bodies = std::iter::repeat_with(|| consumer.take());
    let new = bodies.filter(|body| !body.starts_with("replicated"));
    assert_eq!(Vec::from_iter(new.take(2)), ["before", "after"]);
}

#[test]
fn a_batch_whose_home_stays_silent_is_unclear_and_the_next_goes_to_its_successor() {
    let homed = Homed::with(1, &["-takeover-after=2s"]);
    let mut client = waiting_client(&homed);
    assert_eq!(client.frame(), Frame::Error(UNCLEAR.to_owned()));
    homed.node(1).post_ok("/pub?topic=t", b"after");
    assert_eq!(homed.depth(1), 1);
}

#[test]
fn publishers_at_other_nodes_see_no_error_while_the_home_drains() {
    let ports = GatewayPorts::new();
    let mut homed =
        Homed::around("", |policy| Nsqd::start(&[&[policy][..], &ports.flags()].concat()));
    homed.join(&[]);
    let mut clients = [homed.node(1).client(), ports.client()];
    let mut count = 0;
    let mut publish = || {
        clients[count % 2].publish("t", count.to_string().as_bytes());
        count += 1;
    };
    publish();
    homed.node(0).post_ok("/drain", b"");
    eventually("the home moves", || {
        publish();
        homed.depth(0) == 0 && homed.depth(1) > 0
    });
    publish();
    let mut consumer = homed.node(1).consumer("t", "c", 10);
    for number in 0..count {
        assert_eq!(consumer.take(), number.to_string());
    }
    assert_eq!(consumer.frame_or_silence(Duration::from_millis(100)), Frame::Silence);
}

#[test]
fn a_channel_that_is_created_at_another_node_gets_the_next_message() {
    let homed = Homed::with(1, &[]);
    homed.node(1).post_ok("/channel/create?topic=t&channel=new", b"");
    homed.node(0).post_ok("/pub?topic=t", b"next");
    assert_eq!(homed.node(0).channel_stats("t", "new")["depth"], 1);
    homed.node(1).post_ok("/channel/create?topic=t&channel=replayed&from=oldest", b"");
    homed.node(0).post_ok("/pub?topic=t", b"last");
    assert_eq!(homed.node(0).channel_stats("t", "replayed")["depth"], 1);
}

#[test]
fn a_node_with_tls_warns_once_that_it_forwards_in_clear_text() {
    let certificates = Certificates::new();
    let mut homed = Homed::with(0, &[]);
    let cert = certificates.flag("tls-cert", "server.pem");
    let key = certificates.flag("tls-key", "server.key");
    homed.join(&[&cert, &key, "-https-address=127.0.0.1:0"]);
    homed.node(1).post_ok("/pub?topic=t", b"again");
    assert_eq!(homed.node(1).log().matches("unencrypted, although").count(), 1);
}

#[test]
fn the_limits_of_size_and_delay_are_those_of_the_clients_node() {
    let strict = ["-max-msg-size=100", "-max-body-size=200", "-max-defer-timeout=1m"];
    let mut homed = Homed::with(0, &strict);
    homed.join(&[]);
    homed.join(&strict);
    let large = "x".repeat(300);
    let batch = ["a", "b", "c"].map(|letter| letter.repeat(90)).join("\n");
    for (path, body, refusal) in [
        ("/pub?topic=t", &*large, 413),
        ("/mpub?topic=t", &*batch, 413),
        ("/pub?topic=t&defer=600000", "later", 400),
    ] {
        let statuses = [0, 1, 2].map(|index| homed.node(index).post(path, body.as_bytes()).status);
        assert_eq!(statuses, [refusal, 200, refusal], "{path}");
    }
    assert_eq!(homed.node(0).consumer("t", "c", 1).take(), large);
}

#[test]
fn a_long_pipeline_at_a_gateway_keeps_its_order_while_the_gateways_node_drains() {
    const COUNT: usize = 400;
    let mut homed = Homed::with(0, &[]);
    let ports = GatewayPorts::new();
    homed.join(&ports.flags());
    let mut client = ports.client();
    for round in 0..6 {
        client.send(&many_publishes(round * COUNT..(round + 1) * COUNT));
        if round == 2 {
            homed.node(1).post_ok("/drain", b"");
        }
    }
    for _ in 0..6 * COUNT {
        client.expect_ok();
    }
    assert_has_in_order(homed.node(0), 0..6 * COUNT);
}

/// Gives the cluster the topics `u` and `v`, whose home is the first node too.
fn with_more_topics(homed: &mut Homed, flags: &[&str]) {
    for topic in ["u", "v"] {
        homed.node(0).create_channel(topic, "c");
        homed.node(0).post_ok(&format!("/pub?topic={topic}"), b"first");
    }
    homed.join(flags);
    for topic in ["u", "v"] {
        homed.node(1).post_ok(&format!("/pub?topic={topic}"), b"second");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux for LD_PRELOAD")]
fn publishes_to_several_topics_are_on_their_way_to_the_homes_at_once() {
    let disk = Trouble::new("ALL_SYNCS_HANG");
    let mut homed = Homed::around("", |policy| disk.node_with(&["-durability=fsync", policy]));
    with_more_topics(&mut homed, &["-durability=fsync"]);
    let mut publisher = homed.node(1).client();
    disk.begin();
    let commands = [("u", "1"), ("v", "1"), ("u", "2"), ("v", "2")];
    let commands = commands.map(|(it, body)| command(&format!("PUB {it}"), Some(body.as_bytes())));
    publisher.send(&commands.concat());
    for topic in ["u", "v"] {
        homed.node(0).wait_for_stat(topic, "c", "depth", 4);
    }
    disk.end();
    for _ in commands {
        publisher.expect_ok();
    }
    let mut consumer = homed.node(0).consumer("v", "c", 1);
    assert_eq!([(); 4].map(|()| consumer.take()), ["first", "second", "1", "2"]);
}

#[test]
fn publishes_to_several_homes_are_answered_up_to_the_first_that_is_refused() {
    let limit = "[[policy]]\ntopic = 'v'\nchannel = 'c'\nmax_messages = 3\noverflow = 'reject'\n";
    let mut homed = Homed::around(limit, |policy| Nsqd::start(&[policy]));
    with_more_topics(&mut homed, &[]);
    let mut publisher = homed.node(1).client();
    let topics = ["u", "here#ephemeral", "v", "u", "v", "here#ephemeral", "u"];
    let commands =
        topics.iter().zip(b'0'..).map(|(it, body)| command(&format!("PUB {it}"), Some(&[body])));
    publisher.send(&Vec::from_iter(commands).concat());
    for _ in 0..4 {
        publisher.expect_ok();
    }
    let Frame::Error(error) = publisher.frame() else { panic!("the fifth publish is refused") };
    assert!(error.starts_with("E_PUB_FAILED") && error.contains("full"), "{error}");
}
