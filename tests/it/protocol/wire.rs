//! Protocol V2, byte for byte.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::{Deadline, Frame, LIMIT, Nsqd, RawClient, message_body_of};

#[test]
fn identify_negotiates_and_says_what_the_server_allows() {
    let node = Nsqd::start(&[]);
    let mut client = node.client();
    client.command("IDENTIFY", Some(br#"{"feature_negotiation":true,"msg_timeout":5000}"#));
    let Frame::Response(body) = client.frame() else { panic!("a response") };
    let answer: Value = serde_json::from_slice(&body).unwrap();

    for (key, want) in [
        ("max_rdy_count", 2500),
        ("max_msg_timeout", 900_000),
        ("msg_timeout", 5000),
        ("max_deflate_level", 6),
        ("sample_rate", 0),
        ("output_buffer_size", 16_384),
        ("output_buffer_timeout", 250),
    ] {
        assert_eq!(answer[key], want, "{key} in {answer}");
    }
    for key in ["tls_v1", "deflate", "snappy", "auth_required"] {
        assert_eq!(answer[key], false, "{key} in {answer}");
    }
    assert!(answer["version"].as_str().unwrap().starts_with("1.3.0"), "{answer}");
}

#[test]
fn a_fatal_error_is_sent_before_the_connection_closes() {
    let node = Nsqd::start(&[]);
    for (bytes, text) in [
        (&b"BOGUS\n"[..], "E_INVALID invalid command BOGUS"),
        (b"\n", "E_INVALID invalid command "),
        (b"nop\n", "E_INVALID invalid command nop"),
        (b"SUB t\n", "E_INVALID SUB insufficient number of parameters"),
        (b"SUB  c\n", r#"E_BAD_TOPIC SUB topic name "" is not valid"#),
        (b"SUB t c/d\n", r#"E_BAD_CHANNEL SUB channel name "c/d" is not valid"#),
        (b"RDY 1\n", "E_INVALID cannot RDY in current state"),
        (b"FIN 0123456789abcdef\n", "E_INVALID cannot FIN in current state"),
        (b"CLS\n", "E_INVALID cannot CLS in current state"),
        (b"PUB\n", "E_INVALID PUB insufficient number of parameters"),
        (b"PUB t\n\0\0\0\0", "E_BAD_MESSAGE PUB invalid message body size 0"),
        (b"PUB t\n\xff\xff\xff\xff", "E_BAD_MESSAGE PUB invalid message body size -1"),
        (b"PUB t\n\0\x10\0\x01", "E_BAD_MESSAGE PUB message too big 1048577 > 1048576"),
        (b"DPUB t x\n", "E_INVALID DPUB could not parse timeout x"),
        (b"DPUB t 3600001\n", "E_INVALID DPUB timeout 3600001 out of range 0-3600000"),
        (b"MPUB t\n\0\0\0\x04\0\0\0\0", "E_BAD_BODY MPUB invalid message count 0"),
        (b"IDENTIFY\n\0\0\0\0", "E_BAD_BODY IDENTIFY invalid body size 0"),
        (b"AUTH\n\0\0\0\x01x", "E_AUTH_DISABLED AUTH disabled"),
    ] {
        let mut client = node.client();
        client.send(bytes);
        client.expect_fatal(text);
    }
}

#[test]
fn a_client_that_sends_all_of_a_huge_message_can_still_read_its_error() {
    let node = Nsqd::start(&[]);
    let mut client = node.client();
    client.command("PUB t", Some(&vec![b'x'; 32 << 20]));
    client.expect_fatal("E_BAD_MESSAGE PUB message too big 33554432 > 1048576");
}

#[test]
fn heartbeats_come_at_the_interval_asked_for_and_silence_ends_the_connection() {
    let node = Nsqd::start(&[]);
    let mut usual = node.client();
    let mut client = node.client();
    let start = Instant::now();
    client.command("IDENTIFY", Some(br#"{"heartbeat_interval":1000}"#));
    client.expect_ok();
    let heartbeat = Frame::Response(b"_heartbeat_".to_vec());
    assert_eq!(client.frame_within(LIMIT), heartbeat);
    client.send(b"NOP\n");
    assert_eq!(client.frame_within(LIMIT), heartbeat);
    assert!(start.elapsed() >= Duration::from_millis(1_400), "{:?}", start.elapsed());
    // Without further answers, the server closes after twice the interval.
    let deadline = Deadline::start();
    let last = loop {
        match client.frame_within(deadline.left()) {
            frame if frame == heartbeat => {}
            frame => break frame,
        }
    };
    assert_eq!(last, Frame::Closed);
    let frame = usual.frame_within(Duration::ZERO);
    assert_eq!(frame, Frame::Silence, "all this was over before the usual interval");
}

#[test]
fn pipelined_commands_are_answered_in_order() {
    let node = Nsqd::start(&[]);
    let mut client = node.client();
    let mut bytes = Vec::new();
    for index in 0..300_u32 {
        bytes.extend_from_slice(b"PUB t\n\0\0\0\x04");
        bytes.extend_from_slice(&index.to_be_bytes());
    }
    bytes.extend_from_slice(b"BOGUS\n");
    client.send(&bytes);
    for _ in 0..300 {
        client.expect_ok();
    }
    client.expect_fatal("E_INVALID invalid command BOGUS");

    let mut consumer = node.consumer("t", "c", 500);
    let mut seen = Vec::new();
    for _ in 0..300 {
        let Frame::Message { body, .. } = consumer.frame() else { panic!("a message") };
        seen.push(u32::from_be_bytes(body.try_into().unwrap()));
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..300).collect::<Vec<_>>());
}

#[test]
fn bytes_that_arrive_one_by_one_mean_the_same() {
    let node = Nsqd::start(&[]);
    let mut client = RawClient::connect(&node.tcp());
    for byte in b"  V2PUB t\r\n\0\0\0\x02hiSUB t c\nRDY 1\n" {
        client.send(&[*byte]);
        std::thread::sleep(Duration::from_millis(1));
    }
    client.expect_ok();
    client.expect_ok();
    assert_eq!(message_body_of(&client.frame()), "hi");
}

#[test]
fn a_line_without_an_end_is_cut_off() {
    let node = Nsqd::start(&[]);
    let mut client = node.client();
    let _ = client.try_send(&[b'x'; 20_000]);
    assert_eq!(client.frame(), Frame::Closed);
    assert_eq!(node.get("/ping").text(), "OK", "the node lives");
}

#[test]
fn a_client_that_never_sends_its_magic_does_not_delay_a_clean_stop() {
    let mut node = Nsqd::start(&[]);
    let _silent = RawClient::connect(&node.tcp());
    assert!(node.terminate().success());
    assert!(!node.log().contains("did not disconnect in time"), "{}", node.log());
}
