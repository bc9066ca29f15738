//! Tests of a producer against a node that each test controls.

use std::time::Duration;

use crate::peer::{Down, Node, Peer, TIME_LIMIT};
use bytes::Bytes;
use grapevine_client::{ClientError, Options, Producer};
use grapevine_protocol::TopicName;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Publishes each body in a separate task, in this order.
async fn publish(producer: &Producer, bodies: &[&'static str]) -> Vec<Publishing> {
    let mut publishing = Vec::new();
    for body in bodies {
        let producer = producer.clone();
        let topic = TopicName::new("t").unwrap();
        let body = Bytes::from(*body);
        let task = async move { producer.publish(&topic, body).await };
        publishing.push(tokio::spawn(task));
        tokio::task::yield_now().await;
    }
    publishing
}

type Publishing = JoinHandle<Result<(), ClientError>>;

async fn done(publishing: Publishing) -> Result<(), String> {
    let done = timeout(TIME_LIMIT, publishing).await.expect("an answer").unwrap();
    done.map_err(|error| error.to_string())
}

async fn expect_body(peer: &mut Peer, body: &str) {
    assert_eq!(peer.line().await, "PUB t");
    assert_eq!(peer.body().await, body.as_bytes());
}

#[tokio::test]
async fn publishes_do_not_wait_for_each_other() {
    let node = Node::new().await;
    let producer = Producer::new(&node.address(), Options::default());
    let publishing = publish(&producer, &["a", "b"]).await;
    let mut peer = node.accept().await;
    expect_body(&mut peer, "a").await;
    expect_body(&mut peer, "b").await;
    peer.respond(b"OK").await;
    peer.respond(b"_heartbeat_").await;
    peer.respond(b"OK").await;
    assert_eq!(peer.line().await, "NOP");
    for one in publishing {
        assert_eq!(done(one).await, Ok(()));
    }
    drop(producer);
    assert_eq!(peer.line().await, "", "the connection ends with the last producer");
}

#[tokio::test]
async fn a_refused_message_spoils_no_other() {
    let node = Node::new().await;
    let producer = Producer::new(&node.address(), Options::default());
    let [bad, good] = <[_; 2]>::try_from(publish(&producer, &["bad", "good"]).await).unwrap();
    let mut peer = node.accept().await;
    expect_body(&mut peer, "bad").await;
    peer.refuse("E_BAD_MESSAGE PUB message too big").await;
    drop(peer);
    let refused = format!("{}: E_BAD_MESSAGE PUB message too big", node.address());
    assert_eq!(done(bad).await, Err(refused));
    let mut peer = node.accept().await;
    expect_body(&mut peer, "good").await;
    peer.respond(b"OK").await;
    assert_eq!(done(good).await, Ok(()));
}

#[tokio::test]
async fn after_a_connection_was_lost_publishes_go_one_by_one() {
    let node = Node::new().await;
    let producer = Producer::new(&node.address(), Options::default());
    let lost = publish(&producer, &["a", "b"]).await;
    let mut peer = node.accept().await;
    expect_body(&mut peer, "a").await;
    expect_body(&mut peer, "b").await;
    drop(peer);
    for one in lost {
        assert!(done(one).await.unwrap_err().starts_with(&node.address()));
    }
    let publishing = publish(&producer, &["a", "b"]).await;
    let mut peer = node.accept().await;
    expect_body(&mut peer, "a").await;
    let more = timeout(Duration::from_millis(50), peer.line()).await;
    assert!(more.is_err(), "the reason may be in one of them: {more:?}");
    peer.respond(b"OK").await;
    expect_body(&mut peer, "b").await;
    peer.respond(b"OK").await;
    for one in publishing {
        assert_eq!(done(one).await, Ok(()));
    }
}

#[tokio::test]
async fn what_cannot_be_published_is_an_error_at_once() {
    let down = Down::new();
    let topic = TopicName::new("t").unwrap();
    let producer = Producer::new(&down.address(), Options::default());
    let refused = producer.publish(&topic, Bytes::from("a")).await.unwrap_err();
    assert_eq!(refused.to_string(), format!("{}: connection refused", down.address()));
    let empty = producer.publish_all(&topic, &[Bytes::new()]).await;
    assert!(matches!(empty, Err(ClientError::EmptyMessage)));
    assert!(producer.publish_all(&topic, &[]).await.is_ok());
}

#[tokio::test]
async fn a_web_server_is_recognised() {
    let node = Node::new().await;
    let producer = Producer::new(&node.address(), Options::default());
    let publishing = publish(&producer, &["a"]).await.remove(0);
    let mut peer = node.accept_raw().await;
    peer.send(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    assert!(done(publishing).await.unwrap_err().contains("this is an HTTP server"));
}

#[tokio::test]
async fn a_node_that_falls_silent_is_given_up() {
    let node = Node::new().await;
    let read_timeout = Duration::from_millis(100);
    let heartbeat_interval = Some(read_timeout);
    let options = Options { read_timeout, heartbeat_interval, ..Options::default() };
    let producer = Producer::new(&node.address(), options);
    let publishing = publish(&producer, &["a"]).await.remove(0);
    let _peer = node.accept().await;
    assert!(
        done(publishing).await.unwrap_err().ends_with("timed out: the node no longer sends data")
    );
}

#[test]
fn a_producer_outlives_the_runtime_of_its_connection() {
    let topic = TopicName::new("t").unwrap();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let producer = Producer::new("", Options::default());
    for _ in 0..2 {
        let publishing = producer.publish(&topic, Bytes::from("a"));
        let error = runtime().block_on(async { timeout(TIME_LIMIT, publishing).await });
        assert!(error.unwrap().unwrap_err().to_string().contains("want host:port"));
    }
}

#[tokio::test]
async fn an_id_follows_the_topic_unless_the_line_would_cut_it() {
    let node = Node::new().await;
    let producer = Producer::new(&node.address(), Options::default());
    let topic = TopicName::new("t").unwrap();
    for id in ["", "order 1", "a\nb", "a\r"] {
        let refused = producer.publish_with_id(&topic, id.as_bytes(), "x".into()).await;
        assert!(matches!(refused, Err(ClientError::Options(_))), "{id:?}");
    }
    let publishing =
        tokio::spawn(async move { producer.publish_with_id(&topic, b"e7", "x".into()).await });
    let mut peer = node.accept().await;
    assert_eq!(peer.line().await, "PUB t id=e7");
    assert_eq!(peer.body().await, b"x");
    peer.respond(b"OK").await;
    assert_eq!(done(publishing).await, Ok(()));
}

#[tokio::test]
async fn a_client_that_has_asked_for_tls_sends_no_secret_without_it() {
    let node = Node::new().await;
    let options = Options { tls_v1: true, auth_secret: "sesame".to_owned(), ..Options::default() };
    let producer = Producer::new(&node.address(), options);
    let publishing = publish(&producer, &["a"]).await.remove(0);
    let mut peer = node.accept_raw().await;
    peer.line().await;
    peer.body().await;
    peer.respond(br#"{"tls_v1":false,"auth_required":true}"#).await;
    assert_eq!(peer.line().await, "");
    assert!(done(publishing).await.unwrap_err().contains("offers no TLS"));
}
