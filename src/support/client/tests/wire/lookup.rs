//! Tests of finding nodes.

use std::time::Duration;

use grapevine_client::{Consumer, Lookup, Options};
use grapevine_protocol::TopicName;

use crate::peer::{Down, Node, subscription};

/// Answers the next request with this status, these headers and this body. Returns its lines.
async fn answer(lookup: &Node, status: &str, headers: &str, body: &str) -> Vec<String> {
    let mut peer = lookup.accept_raw().await;
    let mut head = Vec::new();
    loop {
        let line = peer.line().await.trim_end().to_owned();
        if line.is_empty() {
            break;
        }
        head.push(line);
    }
    let length = body.len();
    let answer = format!("HTTP/1.1 {status}\r\n{headers}content-length: {length}\r\n\r\n{body}");
    peer.send(answer.as_bytes()).await;
    head
}

fn producers(nodes: &[&Node]) -> String {
    let producer = |node: &&Node| {
        let port = node.address().rsplit_once(':').unwrap().1.to_owned();
        format!(r#"{{"broadcast_address":"127.0.0.1","tcp_port":{port}}}"#)
    };
    let producers: Vec<_> = nodes.iter().map(producer).collect();
    format!(r#"{{"channels":[],"producers":[{}]}}"#, producers.join(","))
}

#[tokio::test]
async fn a_new_node_is_found_at_once_where_the_lookup_tells_of_changes() {
    let lookup = Node::new().await;
    let one = Node::new().await;
    let two = Node::new().await;
    let mut wanted = subscription(&[], 10);
    wanted.lookups = vec![lookup.address()];
    let _consumer = Consumer::start(wanted).await.unwrap();

    let index =
        |index| format!("X-NSQ-Content-Type: nsq; version=1.0\r\nX-NSQ-Gossip-Index: {index}\r\n");
    let head = answer(&lookup, "404 Not Found", &index(0), "{}").await;
    assert_eq!(head[0], "GET /lookup?topic=t HTTP/1.1");
    let head = answer(&lookup, "200 OK", &index(5), &producers(&[&one])).await;
    assert_eq!(head[0], "GET /lookup?topic=t&wait=1m0s&index=0 HTTP/1.1");
    one.accept_consumer().await;
    let head = answer(&lookup, "200 OK", &index(6), &producers(&[&one, &two])).await;
    assert!(head[0].ends_with("&wait=1m0s&index=5 HTTP/1.1"), "{head:?}");
    two.accept_consumer().await;
}

#[tokio::test]
async fn a_lookup_that_is_down_does_not_matter_beside_another() {
    let down = Down::new();
    let lookup = Node::new().await;
    let node = Node::new().await;
    let mut wanted = subscription(&[], 10);
    wanted.lookups = vec![down.address(), lookup.address()];
    wanted.options.auth_secret = "sesame".to_owned();
    let _consumer = Consumer::start(wanted).await.unwrap();
    let unasked = answer(&lookup, "401 Unauthorized", "", "").await;
    let probe = answer(&lookup, "200 OK", "", "OK").await;
    assert_eq!(probe[0], "GET /ping HTTP/1.1");
    assert!(![unasked, probe].concat().concat().contains("sesame"));
    // The form of nsqlookupd before 1.0.
    let enveloped = format!(r#"{{"status_code":200,"data":{}}}"#, producers(&[&node]));
    let head = answer(&lookup, "200 OK", "", &enveloped).await;
    assert!(head.contains(&"Authorization: Bearer sesame".to_owned()), "{head:?}");
    node.accept_consumer().await;
}

#[tokio::test]
async fn a_lookup_that_fails_is_asked_again() {
    let lookup = Node::new().await;
    let node = Node::new().await;
    let mut wanted = subscription(&[], 10);
    wanted.lookups = vec![format!("http://{}/lookup?a=b", lookup.address())];
    wanted.options.lookupd_poll_interval = Duration::from_millis(20);
    let _consumer = Consumer::start(wanted).await.unwrap();
    for (status, body) in [("500 Oh", ""), ("404 Not Found", "{}"), ("200 OK", "nonsense")] {
        let head = answer(&lookup, status, "", body).await;
        assert_eq!(head[0], "GET /lookup?a=b&topic=t HTTP/1.1");
    }
    answer(&lookup, "200 OK", "", &producers(&[&node])).await;
    node.accept_consumer().await;
}

#[tokio::test]
async fn an_address_is_checked_and_an_error_names_what_was_asked() {
    let options = Options::default();
    for wrong in ["", "host", "http://host", "ftp://host:1", "host:x", "host:70000"] {
        let error = Lookup::new(wrong, &options).unwrap_err().to_string();
        assert!(error.ends_with("want host:port or http://host:port"), "{error}");
    }
    let down = Down::new();
    let lookup = Lookup::new(&down.address(), &options).unwrap();
    let topic = TopicName::new("t#ephemeral").unwrap();
    let error = lookup.nodes(&topic).await.unwrap_err().to_string();
    let asked = format!("http://{}/lookup?topic=t%23ephemeral: ", down.address());
    assert!(error.starts_with(&asked), "{error}");
    assert!(error.ends_with("connection refused"), "{error}");
}
