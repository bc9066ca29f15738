//! Tests of a consumer against nodes that each test controls.

use std::time::Duration;

use crate::peer::{Down, Node, TIME_LIMIT, subscription};
use grapevine_client::{Consumer, Delivery, Options, Subscription};
use tokio::time::timeout;

async fn start(subscription: Subscription) -> Consumer {
    Consumer::start(subscription).await.unwrap()
}

async fn next(consumer: &mut Consumer) -> Option<Delivery> {
    timeout(TIME_LIMIT, consumer.next()).await.expect("a message or the end")
}

fn fin(id: u64) -> String {
    format!("FIN {id:016x}")
}

#[tokio::test]
async fn many_messages_come_in_one_batch_and_their_answers_in_one_write() {
    let node = Node::new().await;
    let mut consumer = start(subscription(&[&node], 200)).await;
    let (mut peer, ready) = node.accept_consumer().await;
    assert_eq!(ready, "RDY 200");
    peer.deliver(0..100, 1).await;
    let mut batch = Vec::new();
    while batch.len() < 100 {
        timeout(TIME_LIMIT, consumer.next_batch(&mut batch, 100)).await.unwrap();
    }
    assert_eq!((&batch[99].body()[..], batch[99].timestamp()), (&b"99"[..], 7));
    assert_eq!((batch[0].node(), &**batch[0].topic()), (&*node.address(), "t"));
    for delivery in batch.drain(..) {
        delivery.finish();
    }
    assert_eq!(peer.lines_of_one_read().await, 100);
}

#[tokio::test]
async fn a_second_node_gets_its_share_at_once() {
    let one = Node::new().await;
    let two = Node::new().await;
    let _consumer = start(subscription(&[&one, &two], 10)).await;
    let (mut first, ready) = one.accept_consumer().await;
    let (_second, of_second) = two.accept_consumer().await;
    if ready == "RDY 10" {
        assert_eq!(first.line().await, "RDY 5");
    }
    assert_eq!(of_second, "RDY 5");
}

#[tokio::test]
async fn after_a_failure_the_node_is_told_to_wait_before_it_gets_the_message_back() {
    let node = Node::new().await;
    let mut wanted = subscription(&[&node], 2);
    wanted.options.backoff_multiplier = Duration::from_millis(10);
    wanted.options.default_requeue_delay = Duration::from_millis(30);
    let mut consumer = start(wanted).await;
    let (mut peer, _) = node.accept_consumer().await;
    peer.deliver([1], 3).await;
    next(&mut consumer).await.unwrap().requeue();
    for line in ["RDY 0", "REQ 0000000000000001 90", "RDY 1"] {
        assert_eq!(peer.line().await, line);
    }
    peer.deliver([2], 1).await;
    next(&mut consumer).await.unwrap().finish();
    assert_eq!([peer.line().await, peer.line().await], ["RDY 2".to_owned(), fin(2)]);
}

#[tokio::test]
async fn a_message_can_be_touched_postponed_or_left() {
    let node = Node::new().await;
    let mut consumer = start(subscription(&[&node], 9)).await;
    let (mut peer, _) = node.accept_consumer().await;
    peer.deliver([1, 2, 3], 1).await;
    let message = next(&mut consumer).await.unwrap();
    message.touch();
    assert_eq!(peer.line().await, "TOUCH 0000000000000001");
    message.requeue_after(Duration::from_millis(1_500));
    assert_eq!(peer.line().await, "REQ 0000000000000001 1500");
    drop(next(&mut consumer).await);
    next(&mut consumer).await.unwrap().finish();
    assert_eq!(peer.line().await, fin(3), "nothing is said of what was dropped");
}

#[tokio::test]
async fn a_stop_hands_out_what_still_comes_and_waits_for_answers() {
    let node = Node::new().await;
    let mut consumer = start(subscription(&[&node], 9)).await;
    let (mut peer, _) = node.accept_consumer().await;
    peer.deliver([1], 1).await;
    let held = next(&mut consumer).await.unwrap();
    consumer.stopper().stop();
    assert_eq!(peer.line().await, "CLS");
    peer.deliver([2], 1).await;
    peer.respond(b"CLOSE_WAIT").await;
    next(&mut consumer).await.unwrap().finish();
    assert_eq!(peer.line().await, fin(2));
    held.finish();
    assert_eq!([peer.line().await, peer.line().await], [fin(1), String::new()], "then the end");
    drop(peer);
    assert!(next(&mut consumer).await.is_none());
    assert!(next(&mut consumer).await.is_none(), "for ever");
}

#[tokio::test]
async fn a_stop_waits_for_no_node_that_is_down_or_hangs() {
    let connecting = Node::new().await;
    let subscribed = Node::new().await;
    let mut wanted = subscription(&[&connecting, &subscribed], 2);
    let down = Down::new();
    wanted.nodes.push(down.address());
    let mut consumer = start(wanted).await;
    let _connecting = connecting.accept_raw().await;
    let (_subscribed, _) = subscribed.accept_consumer().await;
    consumer.stopper().stop();
    assert!(next(&mut consumer).await.is_none());
}

#[tokio::test]
async fn a_node_that_closes_the_connection_gets_a_new_one() {
    let node = Node::new().await;
    let mut consumer = start(subscription(&[&node], 9)).await;
    let (mut peer, _) = node.accept_consumer().await;
    peer.refuse("E_FIN_FAILED FIN 0000000000000001 failed ID not in flight").await;
    peer.respond(b"_heartbeat_").await;
    assert_eq!(peer.line().await, "NOP", "an error about a message changes nothing");
    peer.deliver([1], 1).await;
    let late = next(&mut consumer).await.unwrap();
    drop(peer);
    let (mut peer, ready) = node.accept_consumer().await;
    assert_eq!(ready, "RDY 9");
    late.finish();
    peer.deliver([2], 1).await;
    next(&mut consumer).await.unwrap().finish();
    assert_eq!(peer.line().await, fin(2), "an answer goes where the message came from");
}

#[tokio::test]
async fn a_message_is_given_up_only_if_that_was_asked_for() {
    let node = Node::new().await;
    let mut wanted = subscription(&[&node], 9);
    wanted.options.max_attempts = 5;
    let mut consumer = start(wanted).await;
    let (mut peer, _) = node.accept_consumer().await;
    peer.deliver([1], 6).await;
    assert_eq!(peer.line().await, fin(1));
    peer.deliver([2], 5).await;
    assert_eq!(next(&mut consumer).await.unwrap().attempts(), 5);
    assert_eq!(Options::default().max_attempts, 0);
}

#[tokio::test]
async fn a_named_node_that_is_down_is_an_error_only_where_it_must_not_be() {
    let node = Node::new().await;
    let mut wanted = subscription(&[&node], 9);
    let down = Down::new();
    wanted.nodes.push(down.address());
    wanted.must_reach_nodes = true;
    let (started, _) = tokio::join!(Consumer::start(wanted), node.accept());
    assert_eq!(started.unwrap_err().to_string(), format!("{}: connection refused", down.address()));
}

#[tokio::test]
async fn a_node_that_refuses_the_subscription_says_why() {
    let node = Node::new().await;
    let mut wanted = subscription(&[&node], 9);
    wanted.must_reach_nodes = true;
    let refusing = async {
        let mut peer = node.accept().await;
        peer.line().await;
        peer.refuse("E_UNAUTHORIZED AUTH failed for SUB").await;
    };
    let (started, ()) = tokio::join!(Consumer::start(wanted), refusing);
    let error = started.unwrap_err();
    assert_eq!(error.code(), Some("E_UNAUTHORIZED"));
    assert_eq!(
        error.to_string(),
        format!("{}: E_UNAUTHORIZED AUTH failed for SUB", node.address())
    );
}

#[tokio::test]
async fn what_nobody_takes_is_not_kept_without_end() {
    let node = Node::new().await;
    let mut consumer = start(subscription(&[&node], 1)).await;
    let (mut peer, _) = node.accept_consumer().await;
    // As after many timeouts: the node sends far more messages than RDY allows.
    peer.deliver(0..5_000, 1).await;
    peer.respond(b"_heartbeat_").await;
    assert_eq!(peer.line().await, "NOP", "the connection lives on");
    let mut batch = Vec::new();
    let count = timeout(TIME_LIMIT, consumer.next_batch(&mut batch, usize::MAX)).await.unwrap();
    assert_eq!(count, 1_002);
}
