//! Tests of a producer with several addresses, and of the messages that it takes.

use std::time::Duration;

use grapevine_client::{ClientError, FailoverProducer, Message, Options, TopicName};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::peer::{Down, Node, Peer, TIME_LIMIT};

const HOUR: Duration = Duration::from_secs(3_600);

type Publishing = JoinHandle<Result<(), ClientError>>;

/// A producer whose timers do not fire, however slow the machine is.
fn producer(addresses: &[String]) -> FailoverProducer {
    let options = Options { dial_timeout: HOUR, read_timeout: HOUR * 10, ..Options::default() };
    let producer = FailoverProducer::new(addresses, options).unwrap();
    producer.with_attempt_timeout(HOUR).with_retry_time(HOUR)
}

fn publish(producer: &FailoverProducer, message: Message) -> Publishing {
    let producer = producer.clone();
    tokio::spawn(async move { producer.publish(&TopicName::new("t").unwrap(), message).await })
}

async fn done(publishing: Publishing) -> Result<(), ClientError> {
    timeout(TIME_LIMIT, publishing).await.expect("an answer").unwrap()
}

async fn expect(peer: &mut Peer, line: &str) {
    assert_eq!(peer.line().await, line);
    assert_eq!(peer.body().await, b"a");
}

/// Accepts a connection, and reads a publish from it.
async fn receive(node: &Node, line: &str) -> Peer {
    let mut peer = node.accept().await;
    expect(&mut peer, line).await;
    peer
}

#[tokio::test]
async fn a_publish_goes_to_the_next_node_and_later_ones_stay_there() {
    let down = Down::new();
    let dying = Node::new().await;
    let well = Node::new().await;
    let producer = producer(&[down.address(), dying.address(), well.address()]);

    let first = publish(&producer, Message::new("a").with_key("7").with_id("e1"));
    drop(receive(&dying, "PUB t key=7 id=e1").await);
    let mut peer = receive(&well, "PUB t key=7 id=e1").await;
    peer.respond(b"OK").await;
    done(first).await.unwrap();

    let second = publish(&producer, Message::new("a").with_key("7").with_delay(HOUR));
    expect(&mut peer, "DPUB t 3600000 key=7").await;
    peer.respond(b"OK").await;
    done(second).await.unwrap();
}

#[tokio::test]
async fn a_node_that_hangs_is_left_after_the_attempt_timeout() {
    let hanging = Node::new().await;
    let well = Node::new().await;
    let publishing = publish(&producer(&[hanging.address(), well.address()]), Message::new("a"));
    let _silent = receive(&hanging, "PUB t").await;
    tokio::time::pause();
    tokio::time::advance(HOUR).await;
    tokio::time::resume();
    receive(&well, "PUB t").await.respond(b"OK").await;
    done(publishing).await.unwrap();
}

#[tokio::test]
async fn temporary_refusals_are_retried_in_further_rounds() {
    let node = Node::new().await;
    let publishing = publish(&producer(&[node.address()]), Message::new("a"));
    for reason in [
        "exiting",
        "too few replicas; the message may or may not be stored",
        "the home is away; nothing was stored, and no other node can store it",
    ] {
        receive(&node, "PUB t").await.refuse(&format!("E_PUB_FAILED PUB failed {reason}")).await;
    }
    receive(&node, "PUB t").await.respond(b"OK").await;
    done(publishing).await.unwrap();
}

#[tokio::test]
async fn a_refusal_that_holds_for_all_nodes_is_not_retried() {
    let node = Node::new().await;
    let unused = Node::new().await;
    let producer = producer(&[node.address(), unused.address()]);
    for refusal in [
        "E_BAD_MESSAGE PUB message too big 9 > 8",
        "E_UNAUTHORIZED AUTH failed for PUB",
        "E_PUB_FAILED PUB failed channel c is full",
    ] {
        let publishing = publish(&producer, Message::new("a"));
        receive(&node, "PUB t").await.refuse(refusal).await;
        assert_eq!(done(publishing).await.unwrap_err().cause(), refusal);
    }
}

#[tokio::test]
async fn after_the_retry_time_the_last_error_is_returned() {
    let first = Down::new();
    let last = Down::new();
    let producer = producer(&[first.address(), last.address()]).with_retry_time(Duration::ZERO);
    let error = done(publish(&producer, Message::new("a"))).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{}: connection refused", last.address()));
}

#[tokio::test]
async fn invalid_messages_fail_without_a_node() {
    let down = Down::new();
    let producer = producer(&[down.address()]);
    for value in ["", "a b", "a\nPUB t", &"x".repeat(1_025)] {
        let error = done(publish(&producer, Message::new("a").with_key(value))).await.unwrap_err();
        assert!(error.to_string().starts_with("a key must have 1 to 1024 bytes"), "{error}");
        let error = done(publish(&producer, Message::new("a").with_id(value))).await.unwrap_err();
        assert!(error.to_string().starts_with("an id must have 1 to 1024 bytes"), "{error}");
    }
    let empty = done(publish(&producer, Message::new(""))).await;
    assert!(matches!(empty, Err(ClientError::EmptyMessage)));
}

#[test]
fn a_producer_needs_an_address_and_valid_options() {
    assert!(FailoverProducer::new(Vec::<String>::new(), Options::default()).is_err());
    let options = Options { snappy: true, deflate: true, ..Options::default() };
    assert!(FailoverProducer::new(["127.0.0.1:4150"], options).is_err());
}
