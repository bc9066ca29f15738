//! More topics and clients than the process has file handles.

use std::net::TcpStream;

use crate::support::{Frame, Nsqd, eventually};

const HANDLES: u32 = 100;

/// A node with few file handles, and 150 topics that hold one message each.
fn node_with_many_topics() -> Nsqd {
    let mut node = Nsqd::prepare(&[]);
    node.limit_handles(HANDLES);
    node.launch();
    for number in 0..150 {
        node.post_ok(&format!("/pub?topic=t{number}"), b"x");
    }
    node
}

#[test]
fn more_topics_than_file_handles_take_messages_also_after_a_restart() {
    let mut node = node_with_many_topics();
    let mut client = node.client();
    client.command("PUB t0", Some(b"y"));
    client.expect_ok();
    drop(client);
    node.restart();
    let stats = node.get("/stats?format=json&include_clients=false").json();
    let topics = stats["topics"].as_array().expect("topics");
    let depth: u64 = topics.iter().filter_map(|topic| topic["depth"].as_u64()).sum();
    assert_eq!((topics.len(), depth), (150, 151));
    assert_eq!(node.get("/ping").text(), "OK");
}

#[test]
fn clients_beyond_the_limit_wait_and_the_others_are_served() {
    let node = node_with_many_topics();
    let mut first = node.client();
    let mut clients: Vec<TcpStream> = Vec::new();
    for _ in 0..HANDLES {
        clients.push(TcpStream::connect(node.tcp()).expect("the system accepts it"));
    }
    let line = "no file descriptor is left for another client";
    eventually("it is told", || node.log().contains(line));
    for number in 0..150 {
        first.command(&format!("PUB t{number}"), Some(b"y"));
        first.expect_ok();
    }
    assert_eq!(node.get("/ping").text(), "OK");
    assert_eq!(node.log().matches(line).count(), 1, "{}", node.log());
    assert!(!node.log().contains("ERROR"), "{}", node.log());
    drop(clients);
    let mut last = node.client();
    last.command("PUB t0", Some(b"z"));
    assert_eq!(last.frame(), Frame::Response(b"OK".to_vec()));
}
